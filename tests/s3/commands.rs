//! The commands that a new user runs first: `cairn bucket add` and `rm`, and `cairn env` with a region and with TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use cairn_harness::server::Server;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use serde_json::Value;

use crate::fresh;

fn json(server: &Server, line: &str) -> Value {
    let (printed, code) = server.cli(&Vec::from_iter(["--json"].into_iter().chain(line.split(' '))));
    assert_eq!(code, 0, "{line}: {printed}");
    serde_json::from_str(&printed).unwrap()
}

#[tokio::test]
async fn bucket_is_removed_only_if_it_is_empty_and_that_is_confirmed() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--drives", "1"]).start();
    assert_eq!(json(&server, "bucket add photos")["created"], true);
    assert_eq!(json(&server, "bucket add photos")["created"], false);
    server.s3().put("photos", "k", "x".into()).await.ok();
    for name in ["photos", "photos/k", "absent"] {
        assert_eq!(server.cli(&["bucket", "rm", name, "--yes"]).1, 1, "{name}");
    }
    assert_eq!(json(&server, "bucket show photos")["objects"], 1);
    server.s3().delete("photos", "k").await.ok();
    assert_eq!(server.cli(&["bucket", "rm", "photos"]).1, 1);
    json(&server, "bucket rm photos --yes");
    assert_eq!(json(&server, "bucket ls"), Value::Array(Vec::new()));
}

#[tokio::test]
async fn region_is_reported_but_not_required_in_signatures() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--drives", "1", "--region", "eu-west-1", "--default-buckets", "photos"]).start();
    assert_eq!(json(&server, "env")["AWS_DEFAULT_REGION"], "eu-west-1");
    assert_eq!(json(&server, "bucket add photos")["created"], false);
    assert!(server.cli(&["user", "add", "app"]).0.contains("AWS_DEFAULT_REGION='eu-west-1'"));
    let location = server.s3().request("GET", "/photos", "location=", &[], Bytes::new()).await.ok();
    assert!(String::from_utf8_lossy(&location).contains(">eu-west-1<"), "{location:?}");
}

#[test]
fn certificate_file_is_the_ca_bundle_only_if_it_contains_a_root() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).to_str().unwrap().to_owned();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    fs::write(path("tls.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(path("tls.key"), key.serialize_pem()).unwrap();
    fs::set_permissions(path("tls.key"), fs::Permissions::from_mode(0o600)).unwrap();
    let server =
        fresh(&home).args(&["--drives", "1", "--tls-cert", &path("tls.crt"), "--tls-key", &path("tls.key")]).start();
    assert_eq!(json(&server, "env")["AWS_CA_BUNDLE"], path("tls.crt"));
    assert!(server.cli(&["user", "add", "app"]).0.contains("AWS_CA_BUNDLE"));

    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "authority");
    let issuer = Issuer::new(authority, KeyPair::generate().unwrap());
    fs::write(path("tls.crt"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    assert_eq!(json(&server, "env")["AWS_CA_BUNDLE"], Value::Null);
    assert_eq!(json(&server, "env --ca /ca.pem")["AWS_CA_BUNDLE"], "/ca.pem");
}
