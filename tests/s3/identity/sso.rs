//! Single sign-on against an OpenID Connect provider and OpenLDAP, which the scripts start on loopback.

use std::path::PathBuf;

use super::script;

#[test]
fn openid_connect() {
    script("sso_oidc.py");
}

#[test]
fn ldap() {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]).any(|dir| dir.join("slapd").is_file()) {
        return cairn_harness::skip("OpenLDAP is not installed; on Debian, install the package slapd");
    }
    script("sso_ldap.py");
}
