//! Browser tests of the console. Each runs a Python script of this directory, which starts its own server and drives Chromium.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::{Path, PathBuf};

use cairn_harness::clients::Clients;

const REQUIREMENTS: &str = concat!(include_str!("../s3/requirements.txt"), include_str!("requirements.txt"));

/// In order of preference. The headless shell needs about half the CPU time of the others.
const BROWSERS: [&str; 4] = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];

fn find_program(names: &[&str]) -> Option<PathBuf> {
    let dirs: Vec<_> = std::env::split_paths(&std::env::var_os("PATH")?).chain(["/usr/sbin".into()]).collect();
    names.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name))).find(|path| path.is_file())
}

/// The scripts that always run behind the proxy too, because their redirects and cookies depend on the address. The others do so
/// only with `CAIRN_LONG=1`.
const ALWAYS_BEHIND_PROXY: [&str; 2] = ["login", "oidc"];

/// Scripts that run only in the long mode or by name. They are slow, and API tests cover the same operations.
const SLOW: [&str; 9] =
    ["access", "activity", "buckets", "history", "proxies", "rules", "tables", "uploads", "web_application"];

fn run(script: &str, behind_proxy: bool) {
    if SLOW.contains(&script) && !cairn_harness::long_or_selected() {
        return;
    }
    if behind_proxy && !ALWAYS_BEHIND_PROXY.contains(&script) && !cairn_harness::long() {
        return;
    }
    let browser = std::env::var_os("CAIRN_CHROMIUM").map(PathBuf::from);
    let Some(browser) = browser.or_else(|| find_program(&BROWSERS)) else {
        return cairn_harness::skip("Chromium is missing; install chromium-headless-shell, or set CAIRN_CHROMIUM");
    };
    if std::env::var_os("CAIRN_NO_CLIENTS").is_some_and(|value| value == "1") {
        return cairn_harness::skip("CAIRN_NO_CLIENTS=1 excludes the tests with Playwright");
    }
    if script == "ldap" && find_program(&["slapd"]).is_none() {
        return cairn_harness::skip("OpenLDAP is not installed; on Debian, install the package slapd");
    }
    if script == "web_application" && find_program(&["npm"]).is_none() {
        return cairn_harness::skip("Node.js is not installed; on Debian, install the package npm");
    }
    if script == "protection" && find_program(&["openssl"]).is_none() {
        return cairn_harness::skip("OpenSSL is not installed; on Debian, install the package openssl");
    }
    if script == "proxies" && ["nginx", "caddy", "openssl"].iter().any(|name| find_program(&[name]).is_none()) {
        return cairn_harness::skip("it needs nginx, caddy and openssl, which Debian has under these names");
    }
    let clients = match Clients::install(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("browser"), REQUIREMENTS) {
        Ok(clients) => clients,
        Err(cause) => return cairn_harness::skip(&format!("Playwright cannot be installed from PyPI ({cause})")),
    };
    let mut command = clients.python();
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/console/test_{script}.py")));
    command.env("CAIRN", env!("CARGO_BIN_EXE_cairn")).env("CAIRN_CHROMIUM", browser);
    let output = command.env("CAIRN_BEHIND_PROXY", if behind_proxy { "1" } else { "" }).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // A script that ended early without an error would otherwise pass.
    assert!(output.status.success() && out.trim_end().ends_with("all checks passed"), "{out}\n{err}");
}

/// Declares two tests for each script: a direct one, and one under a subpath of a reverse proxy with a host name.
macro_rules! scripts {
    ($($script:ident),*) => {
        $(mod $script {
            #[test]
            fn direct() {
                super::run(stringify!($script), false);
            }

            #[test]
            fn behind_proxy() {
                super::run(stringify!($script), true);
            }
        })*
    };
}

scripts!(
    access, activity, buckets, cluster, history, ldap, login, objects, oidc, overview, rules, selection, tables,
    transfers, uploads
);

/// Not run behind the proxy, because this script does not use the console.
#[test]
fn web_application() {
    run("web_application", false);
}

/// Not run behind the proxy: this script's server uses TLS, and the proxy does not.
#[test]
fn protection() {
    run("protection", false);
}

/// Not run behind the proxy, which would replace the host name that this script sends to the console.
#[test]
fn websites() {
    run("websites", false);
}

#[test]
fn recipes_for_nginx_and_caddy_work() {
    run("proxies", false);
}
