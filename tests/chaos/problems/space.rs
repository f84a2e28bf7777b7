//! The rows about free space.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use cairn_admin_api::api::problem::ProblemKind;
use cairn_core::units::MIB;
use cairn_harness::disks::in_mount_namespace;
use cairn_harness::long_or_selected;

use super::site::{BUCKET, Site, THREE_DISKS};

const DAY_SECONDS: i64 = 86_400;

/// Uploads objects to a small disk until it has this state, and then deletes them as the status advises.
fn fill_and_release(site: &mut Site, state: &str) {
    site.mount("/srv/disk", 300);
    site.server("/srv/disk/cairn");
    let mut keys = Vec::new();
    while site.status()["capacity"]["state"] != state {
        let key = format!("large-{}", keys.len());
        let response = site.try_put(&key, 2 * MIB, &[]);
        assert!(response.is_success() || response.waits_for_space() || response.status() == Some(507), "{response:?}");
        keys.extend(response.is_success().then_some(key));
    }
    site.see_when(|problem| problem.next.contains("delete objects that you no longer need"));
    assert!(site.follow(&format!("cairn du {BUCKET}")).contains("large-"));
    for key in &keys[..keys.len() / 2] {
        site.delete(key);
    }
}

pub fn drive_full(site: &mut Site) {
    fill_and_release(site, "full");
}

pub fn drive_nearly_full(site: &mut Site) {
    fill_and_release(site, "nearly_full");
}

/// The wall clock of the machine `one`.
struct ShiftedClock(File);

impl ShiftedClock {
    fn install(site: &mut Site) -> Self {
        site.run("mkdir /srv/clock");
        let dir = site.testbed.path("one", "/srv/clock");
        fs::write(dir.join("clock.c"), include_str!("../network/clock.c")).unwrap();
        site.run("cc -shared -fPIC -o /srv/clock/clock.so /srv/clock/clock.c");
        fs::write(dir.join("offset"), 0_i64.to_ne_bytes()).unwrap();
        for (variable, file) in [("LD_PRELOAD", "clock.so"), ("CLOCK_OFFSET_FILE", "offset")] {
            site.testbed.env.push((variable, dir.join(file).display().to_string().leak()));
        }
        Self(File::options().write(true).open(dir.join("offset")).unwrap())
    }

    /// Stops the server for a day, and lets it take that day's sample of the free space.
    fn next_day(&self, site: &mut Site) {
        site.testbed.stop("one");
        site.clock_offset_seconds += DAY_SECONDS;
        self.0.write_all_at(&site.clock_offset_seconds.to_ne_bytes(), 0).unwrap();
        site.start("one");
        site.until_status("the free space is known", |status| status["capacity"]["drives"][0].is_object());
    }
}

/// A client replaces one of its objects each day. One day has a burst of uploads that fills a third of the disk.
#[test]
fn healthy_server_shows_no_problem_for_a_month() {
    if !long_or_selected() {
        return;
    }
    in_mount_namespace("problems::space::healthy_server_shows_no_problem_for_a_month", |home| {
        let site = &mut Site::new(home, ProblemKind::DriveFillingUp);
        let clock = ShiftedClock::install(site);
        site.mount("/srv/disk", 800);
        site.server("/srv/disk/cairn");
        for day in 0..30 {
            site.put(&format!("daily-{}", day % 7));
            for number in 0..if day == 10 { 16 } else { 0 } {
                site.try_put(&format!("burst-{number}"), 16 * MIB, &[]).ok();
            }
            clock.next_day(site);
            site.assert_quiet();
        }
    });
}

/// Another program writes 50 MiB a day.
pub fn drive_filling_up(site: &mut Site) {
    let clock = ShiftedClock::install(site);
    site.mount("/srv/disk", 800);
    site.server("/srv/disk/cairn");
    for _ in 0..3 {
        site.assert_quiet();
        site.run("head -c 50M /dev/zero >>/srv/disk/other");
        clock.next_day(site);
    }
    site.see();
    assert!(site.follow("cairn du").to_lowercase().contains("other"));
    site.is_told("remove other programs' files");
    site.run("rm /srv/disk/other");
}

pub fn drive_class_unusable(site: &mut Site) {
    site.server(&format!("{THREE_DISKS} /srv/disk-4"));
    site.run("cairn drive set-class flash disk-1 disk-2 disk-3");
    site.run("cairn profile set-default 1+2 --drive-class flash --yes && cairn rebalance apply --yes --wait");
    site.see_when(|problem| problem.message.contains("in no profile's drive class"));
    site.follow("cairn drive set-class");
}
