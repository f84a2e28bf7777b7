//! Tests of `http::tls`.

mod validity;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use cairn_gateway::http::tls::{Tls, TlsError, TlsFiles};
use rcgen::{CertifiedKey as Generated, generate_simple_self_signed};

fn write(files: &TlsFiles, generated: &Generated<rcgen::KeyPair>) {
    fs::write(&files.certificate, generated.cert.pem()).unwrap();
    fs::write(&files.key, generated.signing_key.serialize_pem()).unwrap();
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
}

fn generate() -> Generated<rcgen::KeyPair> {
    generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap()
}

#[test]
fn reload_accepts_new_certificate_and_keeps_old_on_error() {
    let home = tempfile::tempdir().unwrap();
    let files = TlsFiles { certificate: home.path().join("tls.crt"), key: home.path().join("tls.key") };
    assert!(matches!(Tls::open(files.clone()), Err(TlsError::File { .. })));
    let (first, second) = (generate(), generate());
    write(&files, &first);
    let tls = Tls::open(files.clone()).unwrap();
    let in_use = || tls.current.0.read().certified.cert[0].clone();
    assert_eq!(in_use(), *first.cert.der());
    assert!(!tls.reload().unwrap());
    // A partial renewal: new certificate, old key.
    fs::write(&files.certificate, second.cert.pem()).unwrap();
    assert!(matches!(tls.reload(), Err(TlsError::Malformed { .. })));
    assert_eq!(in_use(), *first.cert.der());
    write(&files, &second);
    assert!(tls.reload().unwrap());
    assert_eq!(in_use(), *second.cert.der());
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(matches!(tls.reload(), Err(TlsError::KeyWorldReadable(_))));
    fs::write(&files.certificate, "").unwrap();
    assert!(tls.reload().is_err());
    assert!(!format!("{tls:?}").contains("PRIVATE"));
}
