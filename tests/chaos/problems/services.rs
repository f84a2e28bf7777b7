//! The rows about backups, other sites and background jobs.

use std::sync::atomic::Ordering;

use cairn_admin_api::api::problem::{Problem, Severity};

use super::site::{BUCKET, SETTINGS, Site, THREE_DISKS};

fn has_lapsed(problem: &Problem) -> bool {
    problem.severity == Severity::Warning
}

/// Runs a command of the step that shows the cause. Its exit code only repeats that there is a problem.
#[track_caller]
fn assert_shows(site: &mut Site, words: &str, cause: &str) {
    let command = site.command(words);
    let (text, _) = site.testbed.run("one", &command);
    assert!(text.contains(cause), "{text}");
}

pub fn server_with_backup(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("cairn backup enable /srv/backup --key-file /etc/cairn/backup.key && cairn backup status --wait");
}

pub fn backup_behind(site: &mut Site) {
    server_with_backup(site);
    site.run("mv /srv/backup /srv/unmounted && mkdir /srv/backup && cairn alert threshold backup 5s");
    site.put("later");
    site.see_when(has_lapsed);
    assert_shows(site, "cairn backup status", "check that it is mounted");
    site.run("mv -T /srv/unmounted /srv/backup && cairn alert threshold backup 1h");
}

/// Restores the external backup onto empty drives.
pub fn restore_from_backup(site: &mut Site) {
    site.run("cairn backup status --wait");
    site.testbed.stop("one");
    site.run(&format!("mv /etc/cairn /etc/old && rm -r {THREE_DISKS} && mkdir {THREE_DISKS}"));
    site.configure("one", THREE_DISKS);
    site.run(&format!("cairn restore --from /srv/backup --key-file /etc/old/backup.key {SETTINGS} --yes"));
    site.start("one");
}

pub fn recovery_unfinished(site: &mut Site) {
    // With data on the drives, the restore would cause the problem `data-only-in-backup` instead.
    site.server(THREE_DISKS);
    site.delete("kept");
    site.try_put("empty", 0, &[]).ok();
    site.run("cairn backup enable /srv/backup --key-file /etc/cairn/backup.key");
    restore_from_backup(site);
    site.see();
    site.run(&format!("{} --wait", site.command("cairn recover status")));
    site.follow_and_confirm("cairn recover finish");
}

fn start_second_site(site: &mut Site) {
    site.configure("two", THREE_DISKS);
    site.start("two");
}

pub fn target_behind(site: &mut Site) {
    site.server(THREE_DISKS);
    start_second_site(site);
    site.testbed.run_until_ok("two", "cairn bucket add replica");
    let key = site.credentials("two");
    site.run(&format!(
        "CAIRN_TARGET_SECRET='{}' cairn target add site-b s3 http://10.0.0.2:9000/replica --user {}",
        key.secret_key, key.access_key
    ));
    site.run(&format!("cairn replication add {BUCKET} site-b && cairn replication status --wait"));
    site.run("cairn alert threshold replication 3s");
    site.testbed.stop("two");
    site.put("later");
    site.see_when(has_lapsed);
    assert_shows(site, "cairn target status", "refused");
    site.start("two");
}

/// Makes `two` the standby of `one`.
fn pair(site: &mut Site) {
    site.server(THREE_DISKS);
    start_second_site(site);
    let invitation = site.run("cairn standby allow http://10.0.0.2:9000 --own-url http://10.0.0.1:9000");
    let token = invitation.split_whitespace().find(|word| word.starts_with("cairn-standby-")).unwrap();
    site.testbed.run_ok("two", &format!("echo {token} | cairn standby follow -"));
    site.until_status("the first copy is complete", |status| status["standby"]["first_copy"] == false);
}

pub fn standby_behind(site: &mut Site) {
    pair(site);
    site.run("cairn alert threshold standby 10s");
    site.testbed.stop("two");
    site.put("later");
    site.see_when(has_lapsed);
    assert_shows(site, "cairn standby status", "cannot be reached");
    site.start("two");
}

pub fn standby_unsent_writes(site: &mut Site) {
    pair(site);
    site.testbed.stop("two");
    site.request("one", "PUT", "unsent", &[], "text".into()).ok();
    site.testbed.stop("one");
    site.start("two");
    site.testbed.run_until_ok("two", "cairn standby promote --force --yes");
    site.start("one");
    site.testbed.run_until_ok("one", "cairn standby follow --yes");
    site.see();
    site.follow_and_confirm("cairn snapshot rm");
}

pub fn migration_unfinished(site: &mut Site) {
    site.run("mkdir -p /srv/old/letters && echo text >/srv/old/letters/first");
    site.server(&format!("{THREE_DISKS} --import-dir /srv/old"));
    site.run("cairn jobs pause migration && cairn target add old files /srv/old && cairn migrate start old --yes");
    site.see();
    assert_shows(site, "cairn migrate status", "cairn jobs resume migration");
    site.run("cairn jobs resume migration");
}

pub fn scrub_overdue(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("cairn scrub start --bytes-per-second 1KiB && cairn alert threshold scrub 3s");
    site.see();
    site.follow("cairn scrub start");
}

/// The metadata is restored from a filesystem snapshot, and the chunks are not.
pub fn chunks_quarantined(site: &mut Site) {
    site.server("/srv/disk-1");
    site.testbed.stop("one");
    site.run("mkdir /srv/saved && cp -a /srv/disk-1/log /srv/disk-1/runs /srv/saved");
    site.start("one");
    site.request("one", "PUT", "rolled-back", &[], vec![7; 1 << 20].into()).ok();
    site.testbed.kill("one");
    site.run("rm -r /srv/disk-1/log /srv/disk-1/runs && mv /srv/saved/* /srv/disk-1");
    site.start("one");
    site.see();
    site.follow_and_confirm("cairn repair quarantine purge");
}

pub fn job_paused(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("cairn jobs pause expiration");
    site.see();
    site.follow("cairn jobs resume");
}

pub fn alert_failing(site: &mut Site) {
    site.server(THREE_DISKS);
    site.receiver_status.store(500, Ordering::Relaxed);
    assert_eq!(site.testbed.run("one", "cairn alert test").1, 3);
    site.see();
    site.is_told("Check its receiver");
    site.receiver_status.store(200, Ordering::Relaxed);
    site.follow("cairn alert test");
}
