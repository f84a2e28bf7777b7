//! Identity: the IAM and STS APIs, single sign-on, limits, tracing and key management, each against a new server.

mod commands;
mod kms;
mod limits;
mod query_api;
mod sso;
mod tracing;
mod trail;

use std::path::Path;

use cairn_harness::clients::Clients;
use cairn_harness::server::{Launch, Server};

use crate::{CAIRN, clients, fresh, run};

/// Runs a Python script of this directory against a new server. See `fixtures.py`.
fn script(name: &str) {
    script_with(name, &[]);
}

/// Like [`script`], with further arguments for the server.
fn script_with(name: &str, args: &[&str]) {
    let home = tempfile::tempdir().unwrap();
    script_on(name, &fresh(&home).args(args));
}

fn script_on(name: &str, launch: &Launch) {
    let Some(clients) = clients() else { return };
    output_of_script(clients, name, &launch.start());
}

fn output_of_script(clients: &Clients, name: &str, server: &Server) -> String {
    let key = server.credentials();
    let printed = run(clients
        .python()
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/identity").join(name))
        .arg(server.endpoint())
        .env("CAIRN", CAIRN)
        .env("CAIRN_SERVER_DIR", server.dir())
        .env("CAIRN_PID", server.pid().to_string())
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_key)
        .env("AWS_DEFAULT_REGION", "us-east-1")
        .env("AWS_CONFIG_FILE", "/dev/null")
        .env("PYTHONDONTWRITEBYTECODE", "1"));
    // A script that ended early without an error would otherwise pass.
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
    printed
}
