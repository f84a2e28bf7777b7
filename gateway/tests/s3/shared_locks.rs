//! The locks that all requests take, which would limit a machine with many cores.

use std::collections::BTreeMap;

use cairn_core::lock;
use cairn_test_support::memory_drives::seeded_bytes;

use crate::support::Server;

/// The runtime has one thread, so the trace covers the whole server.
#[tokio::test]
async fn small_get_takes_at_most_two_locks_that_all_requests_share() {
    let server = Server::start().await.with_bucket().await;
    // Use many objects, so that the reads go to different drives and no drive's lock is taken by all of them.
    let paths: Vec<String> = (0..16).map(|number| format!("/bucket/{number}")).collect();
    for path in &paths {
        server.http.put(path, seeded_bytes(1, 100_000)).await.ok();
    }
    // For each lock, the fewest acquisitions by any request. This is zero for the lock of a drive or of a background task.
    let mut shared: Option<BTreeMap<usize, Vec<_>>> = None;
    for path in paths.iter().chain(&paths) {
        let get = server.http.request("GET", path).header("range", "bytes=0-4095");
        let mut taken = BTreeMap::<usize, Vec<_>>::new();
        for acquisition in lock::trace(async { drop(get.send().await.ok()) }).await {
            taken.entry(acquisition.address).or_default().push(acquisition.caller.to_string());
        }
        for (address, callers) in shared.get_or_insert_with(|| taken.clone()) {
            callers.truncate(taken.get(address).map_or(0, Vec::len));
        }
    }
    // Ignore the locks of a single request or connection. They only look shared, because the allocator reuses addresses and the
    // client reuses connections.
    let is_private =
        |caller: &String| ["request_notes.rs", "recorder.rs", "connection.rs"].iter().any(|file| caller.contains(file));
    let callers: Vec<String> = shared.unwrap().into_values().flatten().filter(|caller| !is_private(caller)).collect();
    assert!((1..=2).contains(&callers.len()), "only the budget is shared: {callers:#?}");
}
