//! S3 over TLS: certificate verification by the command line, and renewal without a restart.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_harness::server::{Launch, Server};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use crate::CAIRN;

/// Allows for several reloads of the certificate, which happen every ten seconds.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a CA and a server certificate signed by it.
pub fn certify(home: &Path, authority: &str) {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // Give the CA a distinct name, or OpenSSL treats the server's certificate as self-signed. Python requires the key usage and
    // authority key identifier extensions.
    params.distinguished_name.push(DnType::CommonName, "Test authority");
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate().unwrap();
    fs::write(home.join(authority), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    let own = KeyPair::generate().unwrap();
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(names).unwrap();
    params.use_authority_key_identifier_extension = true;
    let signed = params.signed_by(&own, &issuer).unwrap();
    fs::write(home.join("tls.key"), own.serialize_pem()).unwrap();
    fs::set_permissions(home.join("tls.key"), fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(home.join("tls.crt"), signed.pem()).unwrap();
}

/// Runs a command with `--endpoint`, as from another machine. Returns stderr and whether it succeeded.
fn list_buckets(server: &Server, endpoint: &str, authority: Option<&Path>) -> (String, bool) {
    let key = server.credentials();
    let mut command = Command::new(CAIRN);
    command.args(["bucket", "ls", "--endpoint", endpoint]);
    command.env("CAIRN_ROOT_ACCESS_KEY", key.access_key).env("CAIRN_ROOT_SECRET_KEY", key.secret_key);
    if let Some(authority) = authority {
        command.arg("--ca").arg(authority);
    }
    let output = command.output().unwrap();
    (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.success())
}

#[test]
fn certificate_is_verified_and_reloaded() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    certify(home.path(), "first.pem");
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| at(name).to_str().unwrap().to_owned());
    let launch = Launch::dev(CAIRN, &at("data")).args(&["--tls-cert", &certificate, "--tls-key", &key]);
    let server = launch.start();
    assert!(server.endpoint().starts_with("https://127.0.0.1:"), "{}", server.endpoint());
    let (printed, code) = server.cli(&["bucket", "ls"]);
    assert_eq!(
        (printed.trim(), code),
        ("there are no buckets", 0),
        "the state directory identifies the server's certificate"
    );
    // Use an empty state directory, as in a container whose server has not recorded its address yet.
    let mut health = Command::new(CAIRN);
    health.args(["health", "--wait", "60s"]).env_clear().env("CAIRN_STATE", at("empty"));
    assert_eq!(crate::run(health.env("CAIRN_LISTEN", &server.endpoint()["https://".len()..])), "ready\n");
    assert_eq!(server.cli(&["health", "--live", "--wait", "60s"]), ("live\n".to_owned(), 0));
    assert!(list_buckets(&server, server.endpoint(), Some(&at("first.pem"))).1);
    let (printed, succeeded) = list_buckets(&server, server.endpoint(), None);
    assert!(!succeeded && printed.contains("certificate"), "the system does not trust this CA: {printed}");
    let (printed, succeeded) = list_buckets(&server, &server.endpoint().replace("https", "http"), None);
    assert!(!succeeded, "plain HTTP must fail: {printed}");

    // `cairn bench` verifies certificates too, unless `--insecure` is given.
    let bench = |more: &[&str]| {
        let key = server.credentials();
        let mut command = Command::new(CAIRN);
        command.args([
            "bench",
            "get",
            "--verify",
            "--size",
            "70KiB",
            "--objects",
            "4",
            "--duration",
            "200ms",
            "--quiet",
        ]);
        command.args(["--concurrency", "2", "--endpoint", server.endpoint()]).args(more);
        command.env("AWS_ACCESS_KEY_ID", key.access_key).env("AWS_SECRET_ACCESS_KEY", key.secret_key);
        let output = command.output().unwrap();
        (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.success())
    };
    for more in [&["--ca", at("first.pem").to_str().unwrap()][..], &["--insecure"]] {
        let (printed, succeeded) = bench(more);
        assert!(succeeded, "{more:?}: {printed}");
    }
    let (printed, succeeded) = bench(&[]);
    assert!(!succeeded && printed.contains("certificate"), "{printed}");

    certify(home.path(), "second.pem");
    let started = Instant::now();
    while !list_buckets(&server, server.endpoint(), Some(&at("second.pem"))).1 {
        assert!(started.elapsed() < TIMEOUT, "the certificate was not renewed");
        std::thread::sleep(Duration::from_millis(250));
    }
    assert!(
        !list_buckets(&server, server.endpoint(), Some(&at("first.pem"))).1,
        "the old certificate must no longer be served"
    );
    server.stop();

    fs::write(at("tls.crt"), "").unwrap();
    let (status, printed) = launch.start_expecting_failure();
    assert!(!status.success() && printed.contains("tls.crt") && printed.trim_end().lines().count() == 1, "{printed}");
}

#[test]
fn anonymous_uploads_and_the_tls_version_of_a_policy() {
    let Some(clients) = crate::clients() else { return };
    let home = tempfile::tempdir().unwrap();
    certify(home.path(), "authority.pem");
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| home.path().join(name).to_str().unwrap().to_owned());
    let server = crate::fresh(&home).args(&["--drives", "1", "--tls-cert", &certificate, "--tls-key", &key]).start();
    let mut script = crate::with_key(clients.python(), &server);
    script.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/tls_clients.py"));
    let printed = crate::run(script.arg(server.endpoint()).arg(home.path().join("authority.pem")));
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
}

#[test]
fn self_signed_authority_is_accepted_as_a_server_only_with_its_name_and_dates() {
    for (name, last_year, expected) in
        [("127.0.0.1", 4000, None), ("other", 4000, Some("not valid for")), ("127.0.0.1", 2000, Some("expired"))]
    {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        certify(home.path(), "unrelated.pem");
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        fs::write(at("tls.key"), key.serialize_pem()).unwrap();
        fs::write(at("tls.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        let [certificate, key] = ["tls.crt", "tls.key"].map(|name| at(name).to_str().unwrap().to_owned());
        let server = Launch::dev(CAIRN, &at("data"))
            .args(&["--drives", "1", "--tls-cert", &certificate, "--tls-key", &key])
            .start();
        let (printed, succeeded) = list_buckets(&server, server.endpoint(), Some(&at("tls.crt")));
        assert!(expected.map_or(succeeded, |reason| !succeeded && printed.contains(reason)), "{name}: {printed}");
        assert!(!list_buckets(&server, server.endpoint(), Some(&at("unrelated.pem"))).1);
    }
}
