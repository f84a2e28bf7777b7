//! The rows about drives and redundancy.

use cairn_admin_api::api::problem::Severity;
use cairn_core::units::MIB;

use super::services::{restore_from_backup, server_with_backup};
use super::site::{Site, THREE_DISKS, body};
use crate::destroy;
use crate::scrubbing::try_corrupt;

/// Flips a bit in the first chunk of each object, on the first drive below `dir` that has it, and lets a scrub find that.
fn corrupt(site: &mut Site, dir: &str, keys: &[&str]) {
    for key in keys {
        try_corrupt(&site.testbed.path("one", dir), &body(key, MIB)[..64]).expect("the object is in a file");
    }
    site.run("cairn scrub start");
}

pub fn data_lost(site: &mut Site) {
    site.server("/srv/disk-1");
    site.put("damaged");
    corrupt(site, "/srv", &["damaged"]);
    site.see();
    let command = site.command("cairn unreadable");
    let (listed, _) = site.testbed.run("one", &command);
    assert!(listed.contains("damaged") && !listed.contains("kept"), "{listed}");
    site.is_told("upload them again");
    site.put("damaged");
}

pub fn data_unreadable(site: &mut Site) {
    site.add_node("one", "/srv/disk-1");
    for machine in ["two", "three"] {
        site.add_node(machine, "/srv/disk-1 --roles storage");
    }
    site.run("cairn profile set-default 2+1 --yes");
    site.put_into_service();
    site.testbed.kill("two");
    site.testbed.kill("three");
    site.see_when(|problem| problem.next.contains("start the nodes that are down"));
    site.start("two");
    site.start("three");
}

pub fn writes_stopped(site: &mut Site) {
    site.server("/srv/disk-1");
    site.testbed.stop("one");
    // `command` keeps the testbed from emulating the mount.
    site.run("command mount --bind -o ro /srv/disk-1 /srv/disk-1");
    site.start("one");
    site.see();
    let command = site.command_with_dir("cairn drive add", "/srv/new");
    site.run(&command);
    let drain = "cairn drive drain /srv/disk-1 --wait";
    site.until_status("the old disk may be removed", |status| status["problems"].to_string().contains(drain));
    site.run(&format!("{drain} --yes"));
}

pub fn drive_failed(site: &mut Site) {
    site.server(THREE_DISKS);
    destroy(site.testbed.path("one", "/srv/disk-2"));
    site.see_when(|problem| problem.next.contains("cairn drive replace"));
    let command = site.command_with_dir("cairn drive replace /srv/disk-2 ", "/srv/new");
    site.run(&command);
}

pub fn drive_errors(site: &mut Site) {
    site.server("/srv/disk-1 /srv/disk-2");
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        site.put(key);
    }
    corrupt(site, "/srv/disk-1", &keys[..1]);
    site.until_status("the chunk is rebuilt", |it| {
        it["repair"]["chunks_rebuilt"] == 1 && it["fully_redundant"] == true
    });
    assert_eq!(site.see().severity, Severity::Note, "one bad block is no reason for an alarm");

    corrupt(site, "/srv/disk-1", &keys[1..]);
    site.see_when(|problem| problem.severity == Severity::Warning);
    let command = site.command_with_dir("cairn drive replace /srv/disk-1 ", "/srv/new");
    site.run(&command);
}

pub fn data_only_in_backup(site: &mut Site) {
    server_with_backup(site);
    restore_from_backup(site);
    site.see();
    site.follow_and_confirm("cairn recover finish");
}

pub fn data_degraded(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("cairn repair pause");
    corrupt(site, "/srv", &["kept"]);
    site.see();
    site.follow("cairn repair resume");
}

pub fn data_below_profile(site: &mut Site) {
    site.server("/srv/disk-1");
    site.run("mkdir /srv/disk-2 && cairn drive add /srv/disk-2");
    site.run("cairn repair pause && cairn profile set-default 1+1 --yes");
    site.see();
    site.follow("cairn repair resume");
}

/// Two nodes join one that has data, and whose profile is therefore for drives.
fn grow_to_three_nodes(site: &mut Site, before_growth: &str) {
    site.add_node("one", THREE_DISKS);
    site.put_into_service();
    site.run(before_growth);
    site.add_node("two", "/srv/disk-1");
    site.add_node("three", "/srv/disk-1");
}

pub fn data_on_too_few_nodes(site: &mut Site) {
    grow_to_three_nodes(site, "cairn repair pause");
    site.run("cairn profile set-default 2+1 --survives node --yes");
    site.see();
    site.follow("cairn repair resume");
}

pub fn profile_survives_no_node(site: &mut Site) {
    grow_to_three_nodes(site, "true");
    site.see();
    site.follow_and_confirm("cairn profile set-default");
}

pub fn writes_need_every_node(site: &mut Site) {
    site.add_node("one", "/srv/disk-1");
    site.add_node("two", "/srv/disk-1 /srv/disk-2");
    site.add_node("three", "/srv/disk-1 --roles gateway,metadata");
    site.put_into_service();
    site.see();
    let command = site.command_with_dir("cairn drive add", "/srv/new");
    site.run(&command);
}

pub fn not_on_a_volume(site: &mut Site) {
    // The image sets the first variable. Memory does not count as a volume.
    site.testbed.env.extend([("CAIRN_COMMAND", "cairn"), ("CAIRN_PERSISTENT_ROOT", "false")]);
    site.mount("/etc/cairn", 16);
    site.server(THREE_DISKS);
    site.see();
    site.is_told("set CAIRN_PERSISTENT_ROOT=true");
    site.testbed.env.push(("CAIRN_PERSISTENT_ROOT", "true"));
    site.restart_with("one", &[]);
}

pub fn no_redundancy(site: &mut Site) {
    site.server("/srv/disk-1");
    site.see();
    let command = site.command_with_dir("cairn drive add", "/srv/new");
    site.run(&format!("{command} --yes"));
}

pub fn shared_disk(site: &mut Site) {
    site.server("/srv/disk-1 /srv/disk-2");
    site.see();
    site.mount("/srv/new", 1024);
    let command = site.command_with_dir("cairn drive add", "/srv/new/cairn");
    site.run(&command);
    site.follow_and_confirm("cairn drive drain");
}

pub fn weak_metadata(site: &mut Site) {
    site.add_node("one", "/srv/disk-1");
    site.add_node("two", "/srv/disk-1 /srv/disk-2 --roles storage");
    site.run("cairn profile set-default 2+1 --yes");
    site.put_into_service();
    site.see();
    let command = site.command_with_dir("cairn drive add", "/srv/new");
    site.run(&command);
}

pub fn no_witness(site: &mut Site) {
    site.mount("/srv/disk-2", 1024);
    site.server("/srv/disk-1 /srv/disk-2/cairn");
    site.see_when(|problem| problem.message.contains("shares a disk"));
    site.mount("/srv/new", 1024);
    let command = site.command_with_dir("cairn drive add", "/srv/new/cairn");
    site.run(&command);
}

pub fn weak_filesystem(site: &mut Site) {
    site.mount("/srv/memory", 1024);
    site.server("/srv/memory/cairn");
    site.see();
    site.is_told("add a drive on ext4 or XFS on a local disk, and drain this one");
    // The usual temporary directory may be in memory too.
    let disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    site.run(&format!("mkdir /srv/disk && mount --bind '{}' /srv/disk", disk.path().display()));
    site.run("cairn drive add /srv/disk && cairn drive drain /srv/memory/cairn --yes --wait");
    site.keep(disk);
}

pub fn metadata_placement(site: &mut Site) {
    site.server(&format!("{THREE_DISKS} --metadata-drives /srv/flash"));
    site.testbed.stop("one");
    site.run("mv /srv/flash /srv/unmounted");
    site.start("one");
    site.see_when(|problem| problem.severity == Severity::Note);
    site.is_told("Check its disk and its mount, and restart its server");
    site.testbed.stop("one");
    site.run("mv -T /srv/unmounted /srv/flash");
    site.start("one");
}
