//! Single sign-on against an OpenID Connect provider and OpenLDAP, which the scripts start on loopback.

use std::path::PathBuf;

use cairn_harness::server::Launch;

use super::{script, script_on};
use crate::CAIRN;

#[test]
fn openid_connect() {
    script("sso_oidc.py");
}

#[test]
fn provider_from_before_the_upgrade_needs_an_administrator_and_keeps_its_private_address() {
    let home = tempfile::tempdir().unwrap();
    let drive = home.path().join("drive");
    std::fs::create_dir(&drive).unwrap();
    let launch = Launch::server(CAIRN, &home.path().join("state"), &[drive]);
    script_on("sso_upgrade.py", &launch.args(&["--state-machine-version", "10"]));
}

#[test]
fn ldap() {
    let path = std::env::var_os("PATH").unwrap_or_default();
    if !std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]).any(|dir| dir.join("slapd").is_file()) {
        return cairn_harness::skip("OpenLDAP is not installed; on Debian, install the package slapd");
    }
    script("sso_ldap.py");
}
