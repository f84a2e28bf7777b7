//! `CatalogTests` and `ViewCatalogTests` of Iceberg's Java library, with an OAuth token and vended keys.

use std::collections::BTreeSet;
use std::process::Command;

use cairn_harness::{long, skip};

use super::{ICEBERG_VERSION, SOURCES, cache};
use crate::{fresh, run};

/// The tests that fail or skip themselves, each with the reason.
const EXCLUSIONS: &str = include_str!("java_suite/exclusions.tsv");
const TEST_COUNT: usize = 160;

#[test]
fn catalog_tests_of_iceberg_pass() {
    if !long() {
        return;
    }
    let libraries = cache().join(format!("suite-jars-{ICEBERG_VERSION}"));
    let mut maven = Command::new("mvn");
    maven.args(["-q", "-B", "-f", &format!("{SOURCES}/java_suite/pom.xml"), "dependency:copy-dependencies"]);
    maven.args([format!("-Diceberg={ICEBERG_VERSION}"), format!("-DoutputDirectory={}", libraries.display())]);
    if !maven.status().is_ok_and(|status| status.success()) {
        return skip("Iceberg's catalog tests cannot be installed; they need Maven and Java 25");
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let key = server.credentials();
    let mut java = Command::new("java");
    java.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("*"));
    java.arg(format!("{SOURCES}/java_suite/Suite.java")).env("SUITE_ENDPOINT", server.endpoint());
    let output = run(java.env("SUITE_ACCESS_KEY", key.access_key).env("SUITE_SECRET_KEY", key.secret_key));
    println!("{output}");

    let results: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("RESULT\t")?.split_once('\t')).collect();
    let unsuccessful = results.iter().filter(|(status, _)| *status != "SUCCESSFUL").map(|(_, name)| *name);
    let excluded = EXCLUSIONS.lines().map(|line| line.split_once('\t').unwrap().0);
    assert_eq!(BTreeSet::from_iter(unsuccessful), BTreeSet::from_iter(excluded));
    assert_eq!(results.len(), TEST_COUNT);
}
