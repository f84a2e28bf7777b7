//! Encryption at rest on real drives: no plaintext is stored, and master keys can be rotated, removed and restored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::server::Launch;
use cairn_s3_client::xml::Element;

use crate::CAIRN;

const OLD: &str = "old AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";
const NEW: &str = "new //////////////////////////////////////////8=\n";

/// An SSE-C key and its MD5.
const CUSTOMER_KEY: [&str; 2] = ["pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs=", "DWygnHRtgiJ77HCm+1rvHw=="];
pub const SSE_C: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key", CUSTOMER_KEY[0]),
    ("x-amz-server-side-encryption-customer-key-md5", CUSTOMER_KEY[1]),
];

const SECRET: &str = "this sentence must not reach a drive. ";
const PLAINTEXT: &str = "this sentence is stored as plaintext. ";

/// How often to repeat a sentence to get an inline object, a packed object, and an object with its own stripes.
const TIMES: [usize; 3] = [3, 5_000, 80_000];

/// The files below `dir` that contain `text`. Drive files are mostly zeros, so `-z` keeps the lines that grep reads short.
fn files_containing(text: &str, dir: &Path) -> Vec<String> {
    let found = Command::new("grep").args(["-r", "-l", "-z", "-a", "-F", text]).arg(dir).output().unwrap();
    assert!(found.status.code().is_some_and(|code| code < 2), "{}", String::from_utf8_lossy(&found.stderr));
    String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect()
}

async fn put(s3: &S3, key: &str, times: usize) {
    let body = Bytes::from(SECRET.repeat(times));
    let sse_s3 = [("x-amz-server-side-encryption", "AES256")];
    s3.request("PUT", &format!("/films/{key}-ours-{times}"), "", &sse_s3, body.clone()).await.ok();
    s3.request("PUT", &format!("/films/{key}-theirs-{times}"), "", &SSE_C, body).await.ok();
}

/// Reads an SSE-S3 object. Returns its bytes, or the error status and code.
async fn sse_s3(s3: &S3, key: &str, times: usize) -> Result<Bytes, (u16, String)> {
    let response = s3.exchange("GET", &format!("/films/{key}-ours-{times}"), "", &[], Bytes::new()).await.unwrap();
    assert!(response.headers().contains_key("x-amz-request-id"));
    if response.status().is_success() {
        return Ok(response.into_body());
    }
    let error = Element::parse(response.body()).unwrap();
    Err((response.status().as_u16(), error.text("Code").unwrap().to_owned()))
}

async fn sse_c(s3: &S3, key: &str, times: usize) -> Bytes {
    s3.request("GET", &format!("/films/{key}-theirs-{times}"), "", &SSE_C, Bytes::new()).await.ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_plaintext_is_stored_and_missing_key_loses_no_data() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let drives: Vec<PathBuf> = (1..=6).map(|number| at(&format!("disk-{number}"))).collect();
    drives.iter().for_each(|drive| fs::create_dir(drive).unwrap());
    fs::write(at("keys"), OLD).unwrap();
    let launch = Launch::server(CAIRN, &at("state"), &drives).args(&["--master-keys", at("keys").to_str().unwrap()]);
    let server = launch.clone().args(&["--form"]).start();
    let s3 = server.s3();
    s3.make_bucket("films").await.ok();
    for times in TIMES {
        put(&s3, "first", times).await;
        let body = PLAINTEXT.repeat(times).into_bytes().into();
        s3.put("films", &format!("open-{times}"), body).await.ok();
    }
    server.stop();
    assert!(!files_containing(PLAINTEXT, home.path()).is_empty(), "the search must find unencrypted data");
    assert_eq!(files_containing(SECRET, home.path()), Vec::<String>::new());
    for key in [CUSTOMER_KEY[0], OLD.split_whitespace().nth(1).unwrap()] {
        let found = files_containing(key, home.path());
        assert!(found.iter().all(|file| file.ends_with("/keys")), "{found:?}");
    }

    // Rotate: the new key comes first and the old one is kept.
    fs::write(at("keys"), format!("{NEW}{OLD}")).unwrap();
    let server = launch.start();
    let s3 = server.s3();
    put(&s3, "second", 3).await;
    for times in TIMES {
        assert!(sse_s3(&s3, "first", times).await.unwrap() == SECRET.repeat(times).as_bytes());
        assert!(sse_c(&s3, "first", times).await == SECRET.repeat(times).as_bytes());
    }
    server.stop();

    // Without the old key, only the objects that it encrypted fail.
    fs::write(at("keys"), NEW).unwrap();
    let server = launch.start();
    let s3 = server.s3();
    for times in TIMES {
        assert_eq!(sse_s3(&s3, "first", times).await.unwrap_err(), (400, "KMS.NotFoundException".to_owned()));
        assert!(sse_c(&s3, "first", times).await == SECRET.repeat(times).as_bytes());
        s3.request("HEAD", &format!("/films/first-ours-{times}"), "", &[], Bytes::new()).await.ok();
    }
    assert_eq!(sse_s3(&s3, "second", 3).await.unwrap(), SECRET.repeat(3).as_bytes());
    server.stop();

    fs::write(at("keys"), format!("{NEW}{OLD}")).unwrap();
    let server = launch.start();
    let s3 = server.s3();
    for times in TIMES {
        assert!(sse_s3(&s3, "first", times).await.unwrap() == SECRET.repeat(times).as_bytes(), "nothing was lost");
    }
}

#[test]
fn master_key_file_on_a_drive_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let drive = home.path().join("disk-1");
    fs::create_dir(&drive).unwrap();
    let keys = drive.join("keys");
    fs::write(&keys, OLD).unwrap();
    let launch = Launch::server(CAIRN, &home.path().join("state"), &[drive]);
    let (status, printed) = launch.args(&["--form", "--master-keys", keys.to_str().unwrap()]).start_expecting_failure();
    assert!(!status.success() && printed.contains("keys must not be stored on a data drive"), "{printed}");
}
