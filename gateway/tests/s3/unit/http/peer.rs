//! Tests of `http::peer`.

use cairn_gateway::http::peer::Peer;
use http::HeaderMap;

fn client(peer: &str, forwarded_for: &[&str], protocol: &str) -> (String, bool) {
    let mut headers = HeaderMap::new();
    for value in forwarded_for {
        headers.append("x-forwarded-for", value.parse().unwrap());
    }
    headers.append("x-forwarded-proto", protocol.parse().unwrap());
    let peer = Peer::new(peer.parse().unwrap(), false);
    let client = peer.behind(&["10.0.0.0/8".parse().unwrap()], &headers);
    (client.address.to_string(), client.secure)
}

#[test]
fn headers_of_untrusted_peer_are_ignored() {
    assert_eq!(client("192.0.2.1", &["10.0.0.5"], "https"), ("192.0.2.1".into(), false));
}

#[test]
fn client_is_the_rightmost_untrusted_address() {
    let hops = ["198.51.100.9", "10.9.9.9, 192.0.2.1:443 , 10.0.0.2"];
    assert_eq!(client("::ffff:10.0.0.1", &hops, "HTTPS"), ("192.0.2.1".into(), true));
    assert_eq!(client("10.0.0.1", &["10.0.0.3, 10.0.0.2"], "https, http"), ("10.0.0.3".into(), false));
    assert_eq!(client("10.0.0.1", &[], "http").0, "10.0.0.1");
}

#[test]
fn malformed_address_is_neither_the_proxy_nor_an_earlier_claim() {
    assert_eq!(client("10.0.0.1", &["192.0.2.1, unknown"], "http").0, "0.0.0.0");
}

#[test]
fn tls_version_of_a_trusted_proxy_is_not_that_of_its_client() {
    let proxy = Peer { tls_version: Some("1.3"), ..Peer::new([10, 0, 0, 1].into(), true) };
    assert_eq!(proxy.behind(&[], &HeaderMap::new()).tls_version, Some("1.3"));
    assert_eq!(proxy.behind(&["10.0.0.0/8".parse().unwrap()], &HeaderMap::new()).tls_version, None);
}
