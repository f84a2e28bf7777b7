//! The rows about free space.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use cairn_core::units::MIB;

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

/// Another program writes 50 MiB a day.
pub fn drive_filling_up(site: &mut Site) {
    site.run("mkdir /srv/clock");
    let path = |name: &str| site.testbed.path("one", "/srv/clock").join(name);
    let (library, offset_path) = (path("clock.so"), path("offset"));
    fs::write(path("clock.c"), include_str!("../network/clock.c")).unwrap();
    site.run("cc -shared -fPIC -o /srv/clock/clock.so /srv/clock/clock.c");
    let offset = File::create(&offset_path).unwrap();
    let set_day = |site: &mut Site, day: i64| {
        site.clock_offset_seconds = day * DAY_SECONDS;
        offset.write_all_at(&site.clock_offset_seconds.to_ne_bytes(), 0).unwrap();
    };
    set_day(site, 0);
    for (name, path) in [("LD_PRELOAD", library), ("CLOCK_OFFSET_FILE", offset_path)] {
        site.testbed.env.push((name, path.display().to_string().leak()));
    }
    site.mount("/srv/disk", 800);
    site.server("/srv/disk/cairn");
    for day in 1..=3 {
        assert!(!site.status()["problems"].to_string().contains("drive-filling-up"), "this may still be a burst");
        site.testbed.stop("one");
        site.run("head -c 50M /dev/zero >>/srv/disk/other");
        set_day(site, day);
        site.start("one");
        site.until_status("the day's sample is taken", |status| status["capacity"]["drives"][0].is_object());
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
