//! The audit trail. Every endpoint that can change something must be called by `trail.py`, or be in one of the lists below.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use cairn_admin_api::endpoints;
use cairn_harness::server::Launch;
use cairn_harness::skip;

use super::{output_of_script, script};
use crate::{CAIRN, clients};

/// The requests that leave no record, by their reason.
const EXEMPTIONS: &[(&str, &[&str])] = &[
    (
        "only reads, but has a body",
        &["POST identities/check", "POST keys/compare", "POST migrations/plan", "POST migrations/sources"],
    ),
    (
        "tests or verifies something, and changes no setting",
        &["POST alerts/test", "POST audit", "POST backup/verify", "POST scrub", "POST targets/test"],
    ),
    ("issues a credential that has no row; the changes with it name the caller", &["POST console/link"]),
    ("changes objects, so it is in the log and the change feed", &["s3 Commit"]),
    (
        "concerns a feature that does not exist, and stores nothing",
        &[
            "iam DeleteLoginProfile",
            "s3 DeleteBucketAnalyticsConfiguration",
            "s3 DeleteBucketIntelligentTieringConfiguration",
            "s3 DeleteBucketInventoryConfiguration",
            "s3 DeleteBucketMetricsConfiguration",
            "s3 PutBucketAbac",
            "s3 PutBucketRequestPayment",
        ],
    ),
];

/// The requests that need a disaster or a second site, and the files below `tests` that check their records.
const CHECKED_ELSEWHERE: &[(&str, &str)] = &[
    ("POST backup/take-over", "chaos/backup/copies.rs"),
    ("POST drives/abandon", "chaos/storage_only.rs"),
    ("POST migrations/prune", "events/takeover/pruning.rs"),
    ("POST nodes/remove", "chaos/lifecycle.rs"),
    ("POST quarantine/purge", "chaos/rollback.rs"),
    ("POST recovery/finish", "chaos/recover.rs"),
    ("POST standby/allow", "chaos/standby.rs"),
    ("POST standby/follow", "chaos/standby.rs"),
    ("POST standby/promote", "chaos/standby.rs"),
    ("POST standby/remove", "chaos/standby.rs"),
    ("POST standby/settings", "chaos/standby.rs"),
    ("POST upgrade", "chaos/upgrade.rs"),
];

/// All requests of the four APIs, except reads and changes of objects.
fn changes() -> BTreeSet<String> {
    let is_read = |name: &str| ["Get", "List", "Head"].iter().any(|verb| name.starts_with(verb));
    let admin = endpoints::ALL.iter().map(|route| format!("{} {}", route.method, route.path));
    let minio = cairn_node::minio_routes().filter(|route| !route.starts_with("GET "));
    let iam = cairn_identity::query::iam_actions().filter(|name| !is_read(name));
    let s3 = cairn_gateway::operations::all().filter(|spec| !spec.requirement.object && !is_read(spec.name));
    let mut changes = BTreeSet::from_iter(admin.filter(|route| !route.starts_with("GET ")));
    changes.extend(minio.map(|route| format!("minio {route}")));
    changes.extend(iam.map(|name| format!("iam {name}")));
    changes.extend(s3.map(|spec| format!("s3 {}", spec.name)));
    changes
}

#[test]
fn every_change_leaves_a_record() {
    let version = Command::new("mc").arg("--version").output();
    if !version.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("MinIO")) {
        return skip("MinIO's `mc` is not on PATH; install minio-client from conda-forge, as .ci/run does");
    }
    let Some(clients) = clients() else { return };
    let home = tempfile::tempdir().unwrap();
    let cluster = Launch::dev(CAIRN, &home.path().join("data")).args(&["--processes", "4"]).start();
    let printed = output_of_script(clients, "trail.py", &cluster);
    cluster.stop();

    let mut covered = BTreeSet::from_iter(printed.lines().filter_map(|line| line.strip_prefix("recorded: ")));
    for (endpoint, file) in CHECKED_ELSEWHERE {
        let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(file)).unwrap();
        assert!(source.contains(&format!("\"{endpoint}\"")), "{file} does not call assert_recorded for {endpoint}");
        covered.insert(endpoint);
    }
    covered.extend(EXEMPTIONS.iter().flat_map(|(_, endpoints)| *endpoints));
    let changes = changes();
    let changes = BTreeSet::from_iter(changes.iter().map(String::as_str));
    assert!(covered == changes, "missing in trail.py, or obsolete: {:?}", covered.symmetric_difference(&changes));
}

#[test]
fn records_name_the_principal_and_reach_only_their_readers() {
    script("trail_readers.py");
}
