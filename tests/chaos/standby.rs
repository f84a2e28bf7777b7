//! Two real sites. Most cases are simulated, in `tests/sim/pair`.

use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{Testbed, page};

use crate::CAIRN;

#[test]
fn standby_page_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    for (machine, number) in [("one", 1), ("two", 2)] {
        testbed.configure(machine, &format!("/srv/a /srv/b /srv/c --peer-listen 10.0.0.{number}:7000"), None);
        testbed.start(machine);
    }
    testbed.run_until_ok("one", "cairn bucket add photos");
    // Type the token, as the guide says.
    let guide = include_str!("../../docs/how-to/standby.md");
    page::run(
        &mut testbed,
        &guide.replace(
            "$ cairn standby follow -\nToken: cairn-standby-..",
            "$ echo cairn-standby-.. | cairn standby follow -",
        ),
    );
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
