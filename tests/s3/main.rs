//! S3 compatibility tests: real clients against a new server.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod admin_api;
mod apply;
mod aws_cli;
mod bench;
mod boto3;
mod commands;
mod commit;
mod encryption;
mod identity;
mod memory;
mod metrics;
mod minio;
mod other_clients;
mod otlp;
#[cfg(feature = "aws-sdk-tests")]
mod rust_sdk;
#[cfg(feature = "aws-sdk-tests")]
mod sdk;
mod tables;
mod tables_commands;
mod terraform;
mod tls;
mod websites;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;
use cairn_harness::server::{Launch, Server};

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// `None` if the test must be skipped.
fn clients() -> Option<&'static Clients> {
    Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR")))
}

fn fresh(dir: &tempfile::TempDir) -> Launch {
    Launch::dev(CAIRN, &dir.path().join("data"))
}

/// Adds the server's credentials to a command's environment.
fn with_key(mut command: Command, server: &Server) -> Command {
    let key = server.credentials();
    command
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_key)
        .env("AWS_DEFAULT_REGION", "us-east-1")
        .env("AWS_REGION", "us-east-1")
        .env("AWS_CONFIG_FILE", "/dev/null")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("PYTHONDONTWRITEBYTECODE", "1")
        // rclone rejects a CA bundle, and none is needed without TLS.
        .env_remove("AWS_CA_BUNDLE");
    command
}

/// Runs a client and returns its stdout. Panics with its full output if it fails.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("the client starts");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?} ended with {}\n{out}\n{err}", output.status);
    out.into_owned()
}

/// The content of every file below `root`, by relative path.
fn tree(root: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                open.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                found.insert(name, fs::read(&path).unwrap());
            }
        }
    }
    found
}
