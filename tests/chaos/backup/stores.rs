//! The directory store and the S3 store: one conformance suite, and the failures that are particular to each.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::LABEL_NAME;
use cairn_backup::store::{BackupStore, FILE_BYTES_MAX, Location, LocationError, S3Access, StoreContext, StoreError};
use cairn_core::WallTime;
use cairn_core::clock::{ManualClock, SystemClock};
use cairn_core::entropy::SystemEntropy;
use cairn_core::units::MIB;
use cairn_harness::server::Launch;
use cairn_journal::files::real::RealFs;
use cairn_journal::{FileSystem, WriterMode};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use futures::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::CAIRN;

fn real_context() -> StoreContext {
    StoreContext::new(RealFs::shared(), WriterMode::Thread, SystemClock::start(), SystemEntropy::shared())
}

fn access(endpoint: &str) -> S3Access {
    let [region, access_key, secret_key] = ["eu-west-1", "access", "secret"].map(str::to_owned);
    S3Access { endpoint: Some(endpoint.to_owned()), region, access_key, secret_key, session_token: None, ca_pem: None }
}

fn open(url: &str, s3: Option<S3Access>, context: &StoreContext) -> Arc<dyn BackupStore> {
    Location::parse(url, s3).unwrap().open(context).unwrap()
}

fn piece(number: usize) -> String {
    format!("run-{number:032x}-0-0")
}

/// Runs the conformance suite on an empty store. The check of listings writes `count` files.
async fn check_conformance(store: &dyn BackupStore, count: usize) {
    assert_eq!(store.list().await.unwrap(), []);
    store.put(LABEL_NAME, "label".into()).await.unwrap();
    let name = piece(0);
    assert!(matches!(store.get(&name).await, Err(StoreError::NotFound(missing)) if missing == name));
    for length in [FILE_BYTES_MAX + 1, FILE_BYTES_MAX, 0] {
        let contents = Bytes::from(vec![7; length as usize]);
        store.put(&name, contents.clone()).await.unwrap();
        match store.get(&name).await {
            Ok(read) => assert!(length <= FILE_BYTES_MAX && read == contents),
            Err(error) => assert!(length > FILE_BYTES_MAX && matches!(error, StoreError::Unreadable(_)), "{error}"),
        }
    }
    let mut expected: Vec<_> = (0..count).map(|number| (piece(number), number as u64 % 7)).collect();
    let put = async |(name, length): &(String, u64)| store.put(name, vec![1; *length as usize].into()).await.unwrap();
    futures::stream::iter(&expected).for_each_concurrent(32, put).await;
    store.delete(&[piece(count), expected.pop().unwrap().0]).await.unwrap();
    expected.insert(0, (LABEL_NAME.to_owned(), 5));
    assert_eq!(store.list_prefix(LABEL_NAME).await.unwrap().len(), 1);
    let mut listed = store.list().await.unwrap();
    listed.sort();
    assert_eq!(listed, expected);
}

#[tokio::test]
async fn directory_store_conforms() {
    let home = tempfile::tempdir().unwrap();
    check_conformance(&*open(&format!("file://{}/new", home.path().display()), None, &real_context()), 10).await;
}

#[tokio::test]
async fn s3_store_conforms() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, home.path()).start();
    server.s3().make_bucket("backups").await.ok();
    for neighbor in [format!("a b&ä/deeper/{}", piece(1)), format!("a b&ä{}", piece(1)), "a b&ä/notes".to_owned()] {
        server.s3().put("backups", &neighbor, "other".into()).await.ok();
    }
    let key = server.credentials();
    let region = "us-east-1".to_owned();
    let s3 = S3Access { access_key: key.access_key, secret_key: key.secret_key, region, ..access(server.endpoint()) };
    // With 1,010 files, a listing takes more than one page.
    check_conformance(&*open("s3://backups/a b&ä", Some(s3), &real_context()), 1010).await;
}

#[tokio::test]
async fn s3_store_reports_responses_that_are_not_s3() {
    let nested = "<a>".repeat(100_000) + &"</a>".repeat(100_000);
    let no_token = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
    for (status, body) in [(200, "private"), (404, "private"), (200, &nested), (200, no_token)] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let store = open("s3://backups", Some(access(&endpoint)), &real_context());
        let respond = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            let length = stream.read(&mut request).await.unwrap();
            assert!(String::from_utf8_lossy(&request[..length]).contains("/eu-west-1/s3/aws4_request"));
            let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
            stream
        };
        let error = tokio::join!(store.list(), respond).0.unwrap_err().to_string();
        assert!(error.contains("check the endpoint") && !error.contains("private"), "{error}");
    }
}

#[test]
fn malformed_locations_are_refused() {
    let s3 = Some(access("https://s3.example.org"));
    for (url, s3, error) in [
        ("backup", None, LocationError::Scheme),
        ("file://host/backup", None, LocationError::Scheme),
        ("https://example.org/bucket", None, LocationError::Scheme),
        ("/mnt/../etc", None, LocationError::Malformed),
        ("/mnt/backup", s3.clone(), LocationError::Options),
        ("s3://bucket", None, LocationError::Options),
        ("s3://", s3.clone(), LocationError::Bucket),
        ("s3://key:secret@bucket/prefix", s3, LocationError::Bucket),
        ("s3://bucket", Some(access("s3.example.org")), LocationError::Endpoint),
        ("s3://bucket", Some(access("https://key:secret@example.org")), LocationError::Endpoint),
        ("s3://bucket", Some(access("https://example.org/path")), LocationError::Endpoint),
    ] {
        assert_eq!(Location::parse(url, s3), Err(error), "{url}");
    }
    assert_eq!(Location::parse("file:///mnt//backup/./", None).unwrap().to_string(), "/mnt/backup");
}

/// A backup directory with its label file, on a simulated disk of 1 GiB.
async fn simulated(mode: WriterMode) -> (Arc<dyn BackupStore>, FaultyFs, Arc<ManualClock>) {
    let files = FaultyFs::new(1, FaultPlan { capacity_bytes: 1024 * MIB, ..FaultPlan::default() });
    let clock = ManualClock::at(WallTime(0));
    files.create_dir_all(Path::new("/mnt")).and_then(|()| files.sync_dir(Path::new("/"))).unwrap();
    let store =
        open("/mnt/backup", None, &StoreContext::new(files.shared(), mode, clock.clone(), SystemEntropy::shared()));
    store.put(LABEL_NAME, "label".into()).await.unwrap();
    (store, files, clock)
}

#[tokio::test]
async fn power_failure_leaves_a_whole_file_or_none_and_no_lasting_temporary_file() {
    let mut leftovers = 0;
    for operations in 0.. {
        let (store, files, clock) = simulated(WriterMode::Task).await;
        files.power_off_after(operations);
        let is_acknowledged = store.put(&piece(0), "contents".into()).await.is_ok();
        files.crash();
        match store.get(&piece(0)).await {
            Ok(contents) => assert_eq!(contents, "contents"),
            Err(error) => assert!(!is_acknowledged && matches!(error, StoreError::NotFound(_)), "{error}"),
        }
        let extra_files = async || {
            let listed = store.list().await.unwrap().len();
            files.list(Path::new("/mnt/backup")).unwrap().len() - listed
        };
        // The crash may not have left a temporary file, so add one. It must be removed only once it is old.
        files.create(Path::new("/mnt/backup/.cairn-tmp-0-0")).unwrap();
        leftovers += extra_files().await;
        clock.advance(Duration::from_secs(7200));
        assert_eq!(extra_files().await, 0);
        if is_acknowledged {
            assert!(leftovers as u64 > operations, "a young temporary file was removed");
            break;
        }
    }
}

#[tokio::test]
async fn directory_store_leaves_space_for_the_node() {
    let (store, files, _) = simulated(WriterMode::Task).await;
    files.set_plan(FaultPlan { capacity_bytes: 3 * MIB, ..FaultPlan::default() });
    store.put(&piece(0), vec![1; MIB as usize].into()).await.unwrap();
    let error = store.put(&piece(1), vec![1; MIB as usize].into()).await.unwrap_err();
    assert!(error.to_string().contains("Delete no file there"), "{error}");
    store.delete(&[piece(0)]).await.unwrap();
    store.put(&piece(1), vec![1; MIB as usize].into()).await.unwrap();
}

#[tokio::test]
async fn hung_filesystem_holds_a_bounded_number_of_threads() {
    let (store, files, _) = simulated(WriterMode::Thread).await;
    let (gate, blocked) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
    let (waits_for, counter) = (gate.clone(), blocked.clone());
    files.before_each(move |operation, _| {
        if operation == FileOperation::Read {
            counter.fetch_add(1, Ordering::SeqCst);
            drop(waits_for.read());
        }
    });
    {
        let _hung = gate.write().unwrap();
        // Each call is started and abandoned, as after a timeout.
        for _ in 0..100 {
            assert!(futures::FutureExt::now_or_never(store.get(LABEL_NAME)).is_none());
        }
        super::wait_for("four threads block", || blocked.load(Ordering::SeqCst) >= 4);
    }
    assert_eq!(store.get(LABEL_NAME).await.unwrap(), "label");
    assert_eq!(blocked.load(Ordering::SeqCst), 5);
}
