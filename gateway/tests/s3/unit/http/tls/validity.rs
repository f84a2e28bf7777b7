//! Tests of `http::tls::validity`.

use cairn_core::WallTime;
use cairn_gateway::http::tls::validity::valid_until;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

fn until(year: i32, month: u8, day: u8) -> Vec<u8> {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(year, month, day);
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
}

#[test]
fn expiry_is_parsed_in_both_time_formats() {
    for ((year, month, day), seconds) in
        [((2024, 2, 29), 1_709_164_800), ((2049, 12, 31), 2_524_521_600), ((2050, 1, 1), 2_524_608_000)]
    {
        assert_eq!(valid_until(&until(year, month, day)), Some(WallTime(seconds * 1000)), "{year}");
    }
}

#[test]
fn malformed_certificate_has_no_expiry() {
    let whole = until(2030, 1, 1);
    for length in 0..whole.len() {
        assert_eq!(valid_until(&whole[..length]), None, "{length}");
    }
    for foreign in [&b"-----BEGIN"[..], &[0x30; 64], &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff], &[0x30, 0xff, 1]] {
        assert_eq!(valid_until(foreign), None);
    }
}
