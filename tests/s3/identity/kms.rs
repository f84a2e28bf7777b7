//! Master key rotation in a cluster, and master keys in a real Vault server.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, skip};

use crate::{CAIRN, clients, run};

/// Runs one scenario of `kms.py` against the server whose state is in `dir`.
fn scenario(clients: &Clients, name: &str, dir: &Path, args: &[&str]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/identity/kms.py");
    let mut python = clients.python();
    python.arg(script).args([name, CAIRN]).arg(dir).args(args).env("AWS_CONFIG_FILE", "/dev/null");
    let printed = run(&mut python);
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
}

#[test]
fn old_master_key_can_be_removed_after_a_rewrap() {
    let Some(clients) = clients() else { return };
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let cluster = Cluster::start(CAIRN, &dir, 3);
    let nodes = cluster.nodes();
    scenario(clients, "key_file", &dir, &[&nodes[0].s3, &nodes[2].s3]);
}

#[test]
fn vault_protects_objects_and_fails_closed() {
    let Some(clients) = clients() else { return };
    if Command::new("vault").arg("version").output().is_err() {
        return skip("`vault` is not on PATH; install it from conda-forge, as .ci/run does");
    }
    let home = tempfile::tempdir().unwrap();
    // Only choose Vault's address here. The script starts Vault later, so Cairn starts while Vault is down.
    let vault = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let (state, config) = (home.path().join("state"), home.path().join("server.toml"));
    let settings = format!("address = 'http://{vault}'\ndefault_key = 'cairn'\ntoken_file = 'token'\n");
    fs::write(&config, format!("master_keys = 'master.keys'\n[vault]\n{settings}")).unwrap();
    fs::write(home.path().join("master.keys"), "file AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n").unwrap();
    let drives = ["a", "b", "c"].map(|name| home.path().join(name));
    drives.iter().for_each(|drive| fs::create_dir(drive).unwrap());
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form", "--config", config.to_str().unwrap()]).start();
    scenario(clients, "vault", &state, &[server.endpoint(), &vault]);
}
