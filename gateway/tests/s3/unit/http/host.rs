//! Tests of `http::host`.

use cairn_gateway::http::host::Hosts;

#[test]
fn only_subdomains_of_known_domains_are_buckets() {
    let hosts = Hosts::new(&["s3.example.com".into(), "example.com".into()]);
    for (host, bucket) in [
        ("localhost", None),
        ("localhost:9000", None),
        ("LOCALHOST:9000", None),
        ("127.0.0.1", None),
        ("127.0.0.1:9000", None),
        ("[::1]:9000", None),
        ("[::1]", None),
        ("myhost:9000", None),
        ("photos.internal", None),
        ("photos.localhost", Some("photos")),
        ("photos.localhost:9000", Some("photos")),
        ("my.dotted.bucket.localhost:1", Some("my.dotted.bucket")),
        ("photos.s3.example.com", Some("photos")),
        ("s3.example.com", None),
        ("example.com:443", None),
        ("photos.example.com", Some("photos")),
        ("evillocalhost", None),
        (".localhost", None),
    ] {
        assert_eq!(hosts.bucket(host).as_deref(), bucket, "{host}");
    }
}
