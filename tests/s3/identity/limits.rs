//! Rate limits, storage quotas and trusted proxies.

use bytes::Bytes;
use cairn_harness::server::Launch;

use crate::fresh;

#[test]
fn rate_limits_and_quotas() {
    super::script("limits.py");
}

#[test]
fn tenant_that_attacks_every_pool_does_not_disturb_another_account() {
    // In the long suite, a 60-second interval lets the buffers of bucket logging fill.
    let interval = if cairn_harness::long() { "60" } else { "1" };
    super::script_with("hostile_tenant.py", &["--memory", "1GiB", "--bucket-logging-seconds", interval]);
}

#[test]
fn http2_setting_is_refused_before_anything_is_created() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("cairn.toml");
    std::fs::write(&file, "http2 = true").unwrap();
    let server = || Launch::server(crate::CAIRN, &home.path().join("state"), &[home.path().join("drive")]);
    for (launch, origin) in [
        (server().args(&["--http2"]), "--http2"),
        (server().env("CAIRN_HTTP2", "true"), "CAIRN_HTTP2"),
        (server().args(&["--config", file.to_str().unwrap()]), "cairn.toml: http2"),
    ] {
        let (status, printed) = launch.start_expecting_failure();
        assert!(!status.success() && printed.trim_end().lines().count() == 1, "{printed}");
        assert!(printed.contains(&format!("{origin}: HTTP/2 is no longer supported")), "{printed}");
        assert!(printed.contains("use a reverse proxy"), "{printed}");
        assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 1, "only the file exists");
    }
}

/// The statuses of a PUT with each pair of forwarding headers, under a policy that requires TLS and an address in 192.0.2.0/24.
async fn statuses_behind(trusted: &str) -> Vec<u16> {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--trusted-proxies", trusted]).start();
    let (root, other) = (server.s3(), server.s3().add_account("other").await);
    root.make_bucket("proxied").await.ok();
    let condition =
        serde_json::json!({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}, "Bool": {"aws:SecureTransport": "true"}});
    let statement = serde_json::json!({
        "Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::proxied/*", "Condition": condition,
    });
    let policy = serde_json::json!({"Version": "2012-10-17", "Statement": [statement]});
    root.request("PUT", "/proxied", "policy=", &[], policy.to_string().into()).await.ok();
    let (client, mut statuses) = (cairn_harness::S3::new(server.endpoint(), other), Vec::new());
    for (addresses, protocol) in [("192.0.2.1", "https"), ("192.0.2.1", "http"), ("192.0.2.1, 198.51.100.1", "https")] {
        let headers = [("x-forwarded-for", addresses), ("x-forwarded-proto", protocol)];
        statuses.push(client.request("PUT", "/proxied/key", "", &headers, Bytes::new()).await.status().unwrap());
    }
    statuses
}

#[tokio::test]
async fn trusted_proxy_names_the_client() {
    assert_eq!(statuses_behind("127.0.0.0/8").await, [200, 403, 403]);
}

#[tokio::test]
async fn forwarding_headers_of_untrusted_peer_are_ignored() {
    assert_eq!(statuses_behind("10.0.0.0/8").await, [403, 403, 403]);
}

#[test]
fn tenant_takes_no_log_buffer_key_derivation_or_key_id_from_another_account() {
    super::script_with("tenants.py", &["--bucket-logging-seconds", "3600"]);
}
