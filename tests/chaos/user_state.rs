//! `cairn server DIR` for a user who cannot use `/var/lib/cairn`: each server keeps its own keys.

use std::path::Path;
use std::process::Command;

use cairn_node::config::key_files::require_writable;
use cairn_node::config::node::DEFAULT_STATE_DIR;

use crate::temporary::{Home, Running};

fn ordinary_home() -> Option<Home> {
    if !rustix::process::geteuid().is_root() && require_writable(Path::new(DEFAULT_STATE_DIR)).is_ok() {
        cairn_harness::skip("this user's servers would use /var/lib/cairn");
        return None;
    }
    Some(Home::new())
}

fn server(home: &Home, arguments: &str) -> Command {
    home.cairn(&format!("server --listen 127.0.0.1:0 {arguments}"))
}

fn start(home: &Home, arguments: &str) -> Running {
    let mut server = Running::spawn(&mut server(home, arguments));
    assert!(server.lines().any(|line| line.contains("serves S3")));
    server
}

/// The root key of the server that commands find with these options.
fn key(home: &Home, options: &str) -> String {
    let listed = home.cairn(&format!("bucket ls {options}")).output().unwrap();
    assert!(listed.status.success(), "{listed:?}");
    let output = home.cairn(&format!("env --json {options}")).output().unwrap();
    let variables: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    variables["AWS_SECRET_ACCESS_KEY"].as_str().unwrap().to_owned()
}

#[test]
fn commands_find_each_server_and_never_guess() {
    let Some(home) = ordinary_home() else { return };
    let _first = start(&home, "a/data");
    let first_key = key(&home, "");
    let second = start(&home, "b/data");
    assert_eq!(key(&home, "--dir a/data"), first_key);
    assert_ne!(key(&home, "--dir b/data"), first_key);
    home.assert_fails(&mut home.cairn("status"), "several servers are running");
    home.assert_fails(&mut server(&home, "a/data"), "in use");
    drop(second);
    assert_eq!(key(&home, ""), first_key);
}

#[test]
fn moved_drive_keeps_its_keys_when_its_path_is_reused() {
    let Some(home) = ordinary_home() else { return };
    let mut first = start(&home, "data");
    let first_key = key(&home, "");
    first.stop();
    home.shell("mv data moved");
    home.assert_fails(&mut server(&home, "data"), "use --form");
    start(&home, "data --form").stop();
    let _servers = [start(&home, "moved"), start(&home, "data")];
    assert_eq!(key(&home, "--dir moved"), first_key);
    assert_ne!(key(&home, "--dir data"), first_key);
}

#[test]
fn command_line_with_only_a_replaced_drive_keeps_its_server() {
    let Some(home) = ordinary_home() else { return };
    let mut running = start(&home, "first");
    let first_key = key(&home, "");
    home.shell("mkdir second third && ./cairn drive add second --yes");
    running.stop();
    home.shell("rm -r first && mkdir first");
    for round in 0..3 {
        let mut running = start(&home, "first");
        assert_eq!(key(&home, ""), first_key);
        if round == 0 {
            home.shell("./cairn drive replace first third");
            assert_eq!(key(&home, "--dir third"), first_key);
        }
        running.stop();
    }
}

#[test]
fn restore_and_scan_use_an_added_drive_when_the_listed_one_is_gone() {
    let Some(home) = ordinary_home() else { return };
    let mut running = start(&home, "first --backup-interval-seconds 1");
    home.shell("./cairn bucket add photos && mkdir second && ./cairn drive add second --yes");
    home.shell("./cairn backup enable $PWD/backup --no-data --key-file key && ./cairn backup status --wait");
    running.stop();
    home.shell("rm -r first");
    home.shell("./cairn restore first --from backup --key-file key --dry-run");
    home.shell("./cairn recover --scan first --dry-run");
}

#[test]
fn link_to_an_unmounted_drive_keeps_its_server() {
    let Some(home) = ordinary_home() else { return };
    home.shell("mkdir disk && ln -s disk link");
    start(&home, "link").stop();
    home.shell("mv disk unmounted");
    home.assert_fails(&mut server(&home, "link"), "Are the disks mounted?");
}

#[test]
fn copied_drive_needs_a_copy_of_the_state() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "data").stop();
    home.shell("cp -Rp data copy");
    let error = home.assert_fails(&mut server(&home, "copy"), "is a copy of");
    home.shell(error.split('`').nth(1).unwrap());
    let _servers = [start(&home, "copy --state NEW"), start(&home, "data")];
    assert_eq!(key(&home, "--dir NEW"), key(&home, "--dir data"));
}

#[test]
fn keys_that_are_not_found_are_not_replaced() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "data").stop();
    home.assert_fails(server(&home, "data").env("XDG_STATE_HOME", home.path("other")), "with --state");
    assert!(!home.path("other").exists());
    home.shell("chmod 644 .local/state/cairn/data-*/cluster.json");
    home.assert_fails(&mut server(&home, "data"), "chmod 600");
}

#[test]
fn conversion_to_a_cluster_finds_the_keys() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "data").stop();
    home.shell("./cairn node convert data --dir node --peer-listen 127.0.0.1:7000");
    home.shell("cmp node/cluster.json .local/state/cairn/data-*/cluster.json");
}

#[test]
fn conversion_needs_the_metadata_drives() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "first second --metadata-drives flash-1,flash-2").stop();
    let command = "node convert first second --dir node --peer-listen 127.0.0.1:7000";
    home.assert_fails(&mut home.cairn(command), "including --metadata-drives");
}

#[test]
fn conversion_waits_until_a_dropped_drive_has_rejoined() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "first second").stop();
    start(&home, "first").stop();
    for drives in ["second", "first second"] {
        let command = format!("node convert {drives} --dir node --peer-listen 127.0.0.1:7000");
        home.assert_fails(&mut home.cairn(&command), "has continued without");
    }
}

#[test]
fn conversion_refuses_to_leave_out_a_drive() {
    let Some(home) = ordinary_home() else { return };
    start(&home, "first second").stop();
    let command = "node convert first --dir node --peer-listen 127.0.0.1:7000";
    home.assert_fails(&mut home.cairn(command), "missing or not listed");
}
