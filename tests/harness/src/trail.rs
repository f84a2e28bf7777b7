//! Assertions on the audit trail, for the changes that `tests/s3/identity/trail.py` cannot make on a healthy cluster.

use serde_json::Value;

/// The arguments of the command whose output [`assert_recorded`] takes.
pub const COMMAND: [&str; 6] = ["log", "tail", "--audit", "--from", "0", "--json"];

pub const COMMAND_LINE: &str = "cairn log tail --audit --from 0 --json";

/// Asserts that the trail has a record with these words, which names root, its key and its address. `endpoint` says what the test
/// has called: `every_change_leaves_a_record` looks for it in the source of the test.
#[track_caller]
pub fn assert_recorded(printed: &str, endpoint: &str, words: &str) {
    let mut records = printed.lines().filter_map(|line| line.parse::<Value>().ok());
    let is_wanted = |record: Value| {
        let has_words = record["description"].as_str().is_some_and(|description| description.contains(words));
        has_words && record["user"] == "root" && record["access_key"].is_string() && record["source"].is_string()
    };
    assert!(records.any(is_wanted), "{endpoint} has left no record of root with {words:?}:\n{printed}");
}
