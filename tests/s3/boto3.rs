//! Runs each boto3 script against a new server, with boto3's default integrity settings.

use std::path::Path;

use crate::{clients, fresh, run};

fn script(name: &str) {
    let Some(clients) = clients() else { return };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let key = server.credentials();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3").join(name);
    let printed = run(clients
        .python()
        .arg(path)
        .arg(server.endpoint())
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_key)
        .env("AWS_DEFAULT_REGION", "us-east-1")
        .env("AWS_CONFIG_FILE", "/dev/null")
        .env("PYTHONDONTWRITEBYTECODE", "1"));
    // A script that ended early without an error would otherwise pass.
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
}

#[test]
fn basic_operations() {
    script("daily.py");
}

#[test]
fn one_gib_single_put() {
    script("gibibyte.py");
}

#[test]
fn one_gib_multipart_transfer() {
    if !cairn_harness::long() {
        return;
    }
    script("transfer.py");
}

#[test]
fn unusual_keys() {
    script("keys.py");
}

#[test]
fn encryption() {
    script("encryption.py");
}

#[test]
fn listings() {
    script("listings.py");
}

#[test]
fn multipart_uploads() {
    script("multipart.py");
}

#[test]
fn presigned_urls() {
    script("presigned.py");
}

#[test]
fn versions_copies_and_tags() {
    script("versions.py");
}

#[test]
fn error_responses() {
    script("refusals.py");
}

#[test]
fn presigned_url_signatures() {
    script("signatures.py");
}
