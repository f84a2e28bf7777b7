//! The rows about nodes, their settings and their keys.

use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_core::units::MIB;

use super::site::{SETTINGS, Site, THREE_DISKS};
use crate::node_tls::{CERT_FLAGS, certify, certify_until};
use crate::recover::FAST_BACKUPS;

pub fn no_quorum(site: &mut Site) {
    site.cluster(3);
    site.testbed.kill("two");
    site.testbed.kill("three");
    site.see();
    // After a power failure, the first node starts without a quorum.
    site.testbed.kill("one");
    site.testbed.launch_with("one", FAST_BACKUPS, std::process::Stdio::inherit());
    site.until_status("the starting node reports", |status| status["problems"][0]["name"] == "no-quorum");
    site.see();
    site.is_told("Start at least 1 of the voters");
    site.start("two");
    site.start("three");
}

pub fn node_down(site: &mut Site) {
    site.cluster(3);
    site.testbed.kill("three");
    site.see();
    site.is_told("Start node 10.0.0.3:7000");
    site.start("three");
}

/// Two nodes continue from a state that lacks writes which the third has.
pub fn node_diverged(site: &mut Site) {
    site.cluster(3);
    site.testbed.kill("two");
    site.testbed.run_ok("two", "cp -a /srv/disk-1 /srv/saved");
    site.start("two");
    site.testbed.kill("one");
    for _ in 0..20 {
        site.request("three", "PUT", "discarded", &[], "text".into()).ok();
    }
    site.testbed.kill("three");
    site.testbed.kill("two");
    site.testbed.run_ok("two", "rm -r /srv/disk-1 && mv /srv/saved /srv/disk-1");
    site.testbed.launch_with("one", FAST_BACKUPS, std::process::Stdio::inherit());
    site.start("two");
    site.testbed.run_until_ok("one", "cairn health");
    site.put("later");
    site.testbed.start_without_waiting("three");
    site.see();
    site.testbed.stop("three");
    let command = format!("{} {SETTINGS} --yes", site.command("cairn recover rejoin"));
    site.testbed.run_ok("three", &command);
    site.start("three");
}

/// One node runs a release with a bug.
pub fn node_halted(site: &mut Site) {
    site.cluster(3);
    site.testbed.stop("three");
    site.put("poison");
    site.testbed.env.push(("CAIRN_TEST_PANIC_ON_KEY", "poison"));
    site.start("three");
    site.see();
    site.is_told("start the halted node with their release");
    site.testbed.env.clear();
    site.restart_with("three", &[]);
}

/// Reading the key file hangs, as it does on a network filesystem whose server is down.
pub fn node_unchecked(site: &mut Site) {
    server_with_master_key(site);
    site.run("mv /etc/cairn/master.keys /etc/cairn/saved && mkfifo -m 600 /etc/cairn/master.keys");
    site.see();
    site.is_told("Run `cairn status` again");
    site.run("cd /etc/cairn && mv master.keys pipe && cp -p saved master.keys && cat saved >pipe");
}

pub fn clock_wrong(site: &mut Site) {
    site.cluster(3);
    site.restart_with("three", &["--clock-ahead", "120"]);
    site.see();
    site.is_told("Synchronize the clock on node 10.0.0.3:7000");
    site.restart_with("three", &[]);
}

pub fn memory_exceeded(site: &mut Site) {
    site.server(THREE_DISKS);
    site.restart_with("one", &["--memory", "1000GiB"]);
    site.see();
    site.is_told("lower CAIRN_MEMORY, to no less than 512MiB");
    site.testbed.env.push(("CAIRN_MEMORY", "512MiB"));
    site.restart_with("one", &[]);
}

pub fn root_key_ignored(site: &mut Site) {
    let key = |id| ["--root-access-key", id, "--root-secret-key", "c6b1f0e7a9d24c58b3e1"];
    site.server(THREE_DISKS);
    for id in ["revoked", "current", "revoked"] {
        site.restart_with("one", &key(id));
    }
    site.see();
    site.is_told("Restart the node with a current key, or none");
    site.restart_with("one", &[]);
}

pub fn upgrade_unfinished(site: &mut Site) {
    site.configure("one", THREE_DISKS);
    site.start_with("one", &["--state-machine-version", "12"]);
    site.put_into_service();
    site.restart_with("one", &[]);
    site.see();
    site.follow_and_confirm("cairn upgrade finalize");
}

pub fn tls_mixed(site: &mut Site) {
    certify(&site.testbed, &["one"]);
    site.add_node("one", &format!("{THREE_DISKS} {CERT_FLAGS} --node-allow-plaintext=true"));
    site.put_into_service();
    site.see();
    site.is_told("Remove `allow_plaintext` from their configuration, and restart");
    site.run("sed -i /allow_plaintext/d /etc/cairn/node.toml");
    site.restart_with("one", &[]);
}

pub fn certificate_expiring(site: &mut Site) {
    certify(&site.testbed, &["one"]);
    site.add_node("one", &format!("{THREE_DISKS} {CERT_FLAGS}"));
    site.put_into_service();
    certify_until(&site.testbed, &["one"], SystemClock::start().wall().as_millis() / 86_400_000 + 3);
    site.see();
    site.is_told("Replace the files of the certificate");
    certify(&site.testbed, &["one"]);
}

fn write_master_key(site: &mut Site, name: &str) {
    site.run(&format!(
        "umask 077; mkdir -p /etc/cairn; echo {name} $(head -c 32 /dev/urandom | base64) >/etc/cairn/master.keys"
    ));
}

fn server_with_master_key(site: &mut Site) {
    write_master_key(site, "first");
    site.server(&format!("{THREE_DISKS} --master-keys /etc/cairn/master.keys"));
    site.try_put("encrypted", MIB, &[("x-amz-server-side-encryption", "AES256")]).ok();
}

pub fn master_key_missing(site: &mut Site) {
    server_with_master_key(site);
    site.run("mv /etc/cairn/master.keys /etc/cairn/saved");
    write_master_key(site, "second");
    site.restart_with("one", &[]);
    site.see();
    site.is_told("Restore it to the file");
    site.run("cat /etc/cairn/saved >>/etc/cairn/master.keys");
    site.follow("cairn kms reload");
}

pub fn master_keys_unavailable(site: &mut Site) {
    server_with_master_key(site);
    site.run("mv /etc/cairn/master.keys /etc/cairn/saved");
    site.see();
    site.is_told("Restore the file");
    site.run("mv /etc/cairn/saved /etc/cairn/master.keys");
}

pub fn access_keys_undecryptable(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("cairn user add app");
    site.testbed.stop("one");
    site.run("rm /etc/cairn/cluster.json");
    site.start("one");
    // The address of the alert was encrypted with the lost secret too.
    site.testbed.run_until_ok("one", "cairn alert rm json --yes");
    site.add_alert();
    site.see();
    site.is_told("Replace or remove the key");
    site.run("cairn user rm app --yes");
}

pub fn key_file_exposed(site: &mut Site) {
    site.server(THREE_DISKS);
    site.run("chmod o+x .. . etc etc/cairn && chmod o+r /etc/cairn/cluster.json");
    site.see();
    site.follow("chmod");
}
