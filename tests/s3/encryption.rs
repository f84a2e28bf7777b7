//! Encryption at rest on real drives: no plaintext is stored, and master keys can be rotated, removed and restored.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use aws_sdk_s3::Client;
use aws_sdk_s3::types::ServerSideEncryption;
use cairn_harness::server::Launch;

use crate::CAIRN;
use crate::sdk::{client, status_and_code};

const OLD: &str = "old AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n";
const NEW: &str = "new //////////////////////////////////////////8=\n";

/// An SSE-C key and its MD5.
const CUSTOMER_KEY: [&str; 2] = ["pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs=", "DWygnHRtgiJ77HCm+1rvHw=="];

const SECRET: &str = "this sentence must not reach a drive. ";
const PLAINTEXT: &str = "this sentence is stored as plaintext. ";

/// Repetitions that give an inline object, a packed object, and one with its own stripes.
const TIMES: [usize; 3] = [3, 5_000, 80_000];

/// The files below `dir` that contain `text`. They consist mostly of zeros, so NUL is the line separator.
fn files_containing(text: &str, dir: &Path) -> Vec<String> {
    let found = Command::new("grep").args(["-r", "-l", "-z", "-a", "-F", text]).arg(dir).output().unwrap();
    assert!(found.status.code().is_some_and(|code| code < 2), "{}", String::from_utf8_lossy(&found.stderr));
    String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect()
}

async fn put(s3: &Client, key: &str, times: usize) {
    let body = |text: &str| text.repeat(times).into_bytes().into();
    let sse_s3 = s3.put_object().bucket("films").key(format!("{key}-ours-{times}")).body(body(SECRET));
    sse_s3.server_side_encryption(ServerSideEncryption::Aes256).send().await.unwrap();
    let sse_c = s3.put_object().bucket("films").key(format!("{key}-theirs-{times}")).body(body(SECRET));
    let [sent, md5] = CUSTOMER_KEY;
    sse_c.sse_customer_algorithm("AES256").sse_customer_key(sent).sse_customer_key_md5(md5).send().await.unwrap();
}

/// Reads an SSE-S3 object. Returns its bytes, or the error status and code.
async fn sse_s3(s3: &Client, key: &str, times: usize) -> Result<Vec<u8>, (u16, String)> {
    match s3.get_object().bucket("films").key(format!("{key}-ours-{times}")).send().await {
        Ok(got) => Ok(got.body.collect().await.unwrap().to_vec()),
        Err(error) => Err(status_and_code(error)),
    }
}

async fn sse_c(s3: &Client, key: &str, times: usize) -> Vec<u8> {
    let [sent, md5] = CUSTOMER_KEY;
    let get = s3.get_object().bucket("films").key(format!("{key}-theirs-{times}"));
    let got = get.sse_customer_algorithm("AES256").sse_customer_key(sent).sse_customer_key_md5(md5).send().await;
    got.unwrap().body.collect().await.unwrap().to_vec()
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
    let s3 = client(&server);
    s3.create_bucket().bucket("films").send().await.unwrap();
    for times in TIMES {
        put(&s3, "first", times).await;
        let body = PLAINTEXT.repeat(times).into_bytes().into();
        s3.put_object().bucket("films").key(format!("open-{times}")).body(body).send().await.unwrap();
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
    let s3 = client(&server);
    put(&s3, "second", 3).await;
    for times in TIMES {
        assert!(sse_s3(&s3, "first", times).await.unwrap() == SECRET.repeat(times).as_bytes());
        assert!(sse_c(&s3, "first", times).await == SECRET.repeat(times).as_bytes());
    }
    server.stop();

    // Without the old key, only the objects that it encrypted fail.
    fs::write(at("keys"), NEW).unwrap();
    let server = launch.start();
    let s3 = client(&server);
    for times in TIMES {
        assert_eq!(sse_s3(&s3, "first", times).await.unwrap_err(), (400, "KMS.NotFoundException".to_owned()));
        assert!(sse_c(&s3, "first", times).await == SECRET.repeat(times).as_bytes());
        s3.head_object().bucket("films").key(format!("first-ours-{times}")).send().await.unwrap();
    }
    assert_eq!(sse_s3(&s3, "second", 3).await.unwrap(), SECRET.repeat(3).as_bytes());
    server.stop();

    fs::write(at("keys"), format!("{NEW}{OLD}")).unwrap();
    let server = launch.start();
    let s3 = client(&server);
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
