//! Repository conventions that the compiler cannot check: crate dependencies, file headers and sizes, and references in
//! the documentation.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// A longer file should be split.
const LINES_MAX: usize = 700;

/// The crates that each crate may depend on. Dev-dependencies are not restricted.
const ARROWS: [(&str, &[&str]); 19] = [
    ("cairn-core", &[]),
    ("cairn-loadgen", &["cairn-core"]),
    ("cairn-journal", &["cairn-core"]),
    ("cairn-cluster", &["cairn-core"]),
    ("cairn-erasure", &["cairn-core"]),
    ("cairn-storage-node", &["cairn-core", "cairn-journal"]),
    ("cairn-state-machine", &["cairn-core"]),
    ("cairn-oplog", &["cairn-core", "cairn-journal"]),
    ("cairn-lsm", &["cairn-core", "cairn-journal"]),
    ("cairn-metadata", &["cairn-core", "cairn-journal", "cairn-state-machine", "cairn-oplog", "cairn-lsm"]),
    ("cairn-placement", &["cairn-core", "cairn-erasure", "cairn-state-machine", "cairn-metadata"]),
    ("cairn-md5", &[]),
    ("cairn-iam", &["cairn-core", "cairn-state-machine"]),
    (
        "cairn-objects",
        &[
            "cairn-core",
            "cairn-erasure",
            "cairn-md5",
            "cairn-state-machine",
            "cairn-metadata",
            "cairn-placement",
            "cairn-iam",
        ],
    ),
    (
        "cairn-gateway",
        &[
            "cairn-core",
            "cairn-erasure",
            "cairn-md5",
            "cairn-state-machine",
            "cairn-metadata",
            "cairn-iam",
            "cairn-objects",
        ],
    ),
    ("cairn-repair", &["cairn-core", "cairn-erasure", "cairn-state-machine", "cairn-metadata", "cairn-placement"]),
    ("cairn-admin-api", &["cairn-core"]),
    (
        "cairn-node",
        &[
            "cairn-admin-api",
            "cairn-cluster",
            "cairn-core",
            "cairn-erasure",
            "cairn-gateway",
            "cairn-iam",
            "cairn-objects",
            "cairn-journal",
            "cairn-lsm",
            "cairn-metadata",
            "cairn-oplog",
            "cairn-placement",
            "cairn-repair",
            "cairn-state-machine",
            "cairn-storage-node",
        ],
    ),
    ("cairn-harness", &["cairn", "cairn-admin-api", "cairn-core", "cairn-journal", "cairn-node"]),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// All project files with this suffix, excluding build output.
fn files(ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![root().to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_dir() {
                if !["target", ".git", "cairn-data"].contains(&name) {
                    open.push(path);
                }
            } else if name.ends_with(ending) {
                found.push(path);
            }
        }
    }
    found.sort();
    assert!(!found.is_empty(), "no file ends in {ending}");
    found
}

fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

#[test]
fn crate_dependencies_follow_the_layering() {
    let allowed: BTreeMap<_, _> = ARROWS.into_iter().collect();
    let mut seen = 0;
    for manifest in files("Cargo.toml") {
        let text = fs::read_to_string(&manifest).unwrap();
        let name = text.lines().find_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"')).unwrap();
        if name == "cairn" {
            continue;
        }
        let allowed = allowed.get(name).unwrap_or_else(|| panic!("{name} has no entry in ALLOWED_DEPENDENCIES"));
        let section = text.split("[dependencies]").nth(1).unwrap_or_default().split("\n[").next().unwrap_or_default();
        for dependency in section.lines().filter_map(|line| line.split(['.', ' ']).next()) {
            if dependency == "cairn" || dependency.starts_with("cairn-") {
                assert!(allowed.contains(&dependency), "{name} must not depend on {dependency}");
            }
        }
        seen += 1;
    }
    assert_eq!(seen, ARROWS.len());
}

#[test]
fn files_have_a_header_and_a_bounded_length() {
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let text = fs::read_to_string(&path).unwrap();
        if !text.starts_with("//!") {
            wrong.push(format!("{} does not begin with //!", shown(&path)));
        }
        let lines = text.lines().count();
        if lines > LINES_MAX {
            wrong.push(format!("{} has {lines} lines", shown(&path)));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn documentation_links_resolve() {
    let mut broken = Vec::new();
    for path in files(".md") {
        let text = fs::read_to_string(&path).unwrap();
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let file = target.split('#').next().unwrap();
            let outside = file.is_empty() || file.contains("://");
            if !outside && !path.parent().unwrap().join(file).exists() {
                broken.push(format!("{}: {target}", shown(&path)));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn documented_files_and_tests_exist() {
    let code: String = files(".rs").iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut gone = Vec::new();
    for path in files(".md") {
        let text = fs::read_to_string(&path).unwrap();
        let says_tests = path.ends_with("docs/invariants.md");
        // Every second piece is enclosed in backticks.
        for name in text.split('`').skip(1).step_by(2) {
            let found = if name.contains('/') && name.ends_with(".rs") {
                [root(), path.parent().unwrap()].iter().any(|dir| dir.join(name).exists())
            } else {
                !says_tests || name.matches('_').count() < 2 || code.contains(&format!("fn {name}("))
            };
            if !found {
                gone.push(format!("{}: {name}", shown(&path)));
            }
        }
    }
    assert!(gone.is_empty(), "{gone:#?}");
}

#[test]
fn admin_api_page_lists_exactly_the_endpoints() {
    let page = fs::read_to_string(root().join("docs/operations/admin-api.md")).unwrap();
    let rows = page
        .lines()
        .filter(|line| ["GET", "POST", "DELETE"].iter().any(|method| line.starts_with(&format!("| `{method}`"))));
    let listed: Vec<_> = rows.map(|row| row.split('`').skip(1).step_by(2).take(2).collect::<Vec<_>>()).collect();
    let endpoints: Vec<_> =
        cairn_admin_api::endpoints::ALL.iter().map(|route| [route.method.as_str(), route.path]).collect();
    assert_eq!(listed, endpoints);
}

#[test]
fn gateway_resolves_bucket_names_only_during_authorization() {
    // CORS rules and website configurations are public.
    let allowed = ["gateway/src/authz/decision.rs", "gateway/src/web/cors.rs", "gateway/src/web/website.rs"];
    let resolves = |path: &&PathBuf| {
        let text = fs::read_to_string(path).unwrap();
        ["gateway/src", "gateway/iam", "gateway/objects"].iter().any(|dir| path.starts_with(root().join(dir)))
            && (text.contains("bucket_by_name") || text.contains("BucketNameRow"))
    };
    assert_eq!(files(".rs").iter().filter(resolves).map(|path| shown(path)).collect::<Vec<_>>(), allowed);
}

#[test]
fn every_crate_has_a_readme() {
    for manifest in files("Cargo.toml") {
        let readme = manifest.with_file_name("README.md");
        assert!(readme.exists(), "{} is missing", shown(&readme));
    }
}

#[test]
fn adrs_are_numbered_without_gaps() {
    let mut numbers: Vec<u32> = files(".md")
        .iter()
        .filter(|path| path.parent().unwrap().ends_with("docs/adr"))
        .map(|path| path.file_name().unwrap().to_str().unwrap()[..4].parse().unwrap())
        .collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=numbers.len() as u32).collect::<Vec<_>>());
}
