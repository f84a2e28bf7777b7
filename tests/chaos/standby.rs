//! Two real sites. Most cases are simulated, in `tests/sim/pair`.

use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{Guide, Response, S3, Testbed};

use crate::CAIRN;
use crate::pages::{root_client, root_key, store_photos};
use crate::recover::wait_for;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    for (machine, host) in [("one", "10.0.0.1"), ("two", "10.0.0.2")] {
        testbed.install_standalone(machine, host, 3);
        testbed.start(machine);
        testbed.run_until_ok(machine, "cairn health");
    }
    store_photos(&root_client(&testbed), 2).await;
    let mut guide = Guide::open("how-to/standby.md");
    guide.follow(&mut testbed, "Set it up");
    let standby = S3::new(&testbed.address("http://10.0.0.2:9000"), root_key(&testbed));
    testbed.run_until_ok("two", "cairn bucket show photos");
    let refused = standby.put("not-copied-yet", "key", "content".into()).await;
    assert!(
        matches!(&refused, Response::Received(_, body) if body.windows(10).any(|it| it == b"NotPrimary")),
        "{refused:?}"
    );
    guide.follow(&mut testbed, "Switch as planned");
    testbed.kill("two");
    wait_for("the standby is behind", || {
        let status: serde_json::Value = testbed.run("one", "cairn standby status --json").0.parse().unwrap();
        status["lag_seconds"].as_u64() >= Some(3)
    });
    guide.follow(&mut testbed, "Fail over");
    guide.follow(&mut testbed, "Fail back");
    testbed.run_ok("two", "cairn bucket show photos");
    // Only the site key can do this at a standby.
    testbed.run_ok("two", "mkdir /srv/d && cairn drive add /srv/d");
    let (printed, code) = testbed.run("two", "cairn drive abandon /srv/d --yes");
    assert!(code == 1 && printed.contains("only a primary"), "{printed}");

    testbed.run_ok("two", "cairn standby set --keep 3d");
    testbed.run_ok("one", "cairn standby rm --force --yes");
    let [first, second] = ["one", "two"].map(|machine| testbed.run_ok(machine, trail::COMMAND_LINE));
    assert_recorded(&first, "POST standby/allow", "invited a standby at http://10.0.0.2:9000");
    assert_recorded(&second, "POST standby/follow", "made this site the standby of http://10.0.0.1:9000");
    assert_recorded(&first, "POST standby/promote", "made this site the primary by force");
    assert_recorded(&second, "POST standby/settings", "set the history that a standby keeps to 3d");
    assert_recorded(&first, "POST standby/remove", "ended the pairing");
    assert!(first.contains("which has presented the token"), "{first}");
}

#[test]
fn clients_do_not_notice_switches_and_slow_links_delay_no_revocation() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    if Command::new("haproxy").arg("-v").output().is_err() {
        return cairn_harness::skip("it needs the Debian package haproxy");
    }
    let Some(clients) = Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR"))) else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/durability/standby_links.py");
    assert!(clients.python().args(["-B", script, CAIRN]).status().unwrap().success());
}

#[test]
fn applications_survive_switches_and_a_failover() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    if Command::new("restic").arg("version").output().is_err() {
        return cairn_harness::skip("it needs restic from conda-forge");
    }
    if Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR"))).is_none() {
        return;
    }
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tables/clients");
    let clients = Clients::install(&dir, include_str!("../s3/tables/requirements.txt")).unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/durability/standby.py");
    assert!(clients.python().args(["-B", script, CAIRN]).status().unwrap().success());
}
