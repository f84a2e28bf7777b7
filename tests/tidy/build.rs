//! Rules that keep the build short (ADR 0110).

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::{files, relative, root};

/// The packages that Cargo builds with these arguments, as `NAME VERSION FEATURES`.
fn packages(arguments: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["tree", "--locked", "--color=never", "--prefix=none", "--format={p} {f}"]);
    let output = command.args(arguments).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter(|line| !line.is_empty()).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn name(package: &str) -> &str {
    package.split(' ').next().unwrap()
}

#[test]
fn all_commands_select_the_same_features() {
    let verify = packages(&["--no-default-features"]);
    let compare = |arguments: &[&str], advice: &str| {
        let mut wrong = Vec::new();
        for package in packages(&[&["--no-default-features"], arguments].concat()).difference(&verify) {
            let expected: Vec<_> = verify.iter().filter(|other| name(other) == name(package)).collect();
            wrong.push(format!("{package}, but `cargo verify` has {expected:?}"));
        }
        assert!(wrong.is_empty(), "{advice}: {arguments:?} selects {wrong:#?}");
    };
    let aliases = include_str!("../../.cargo/config.toml");
    let dev = aliases.lines().find(|line| line.starts_with("dev = ")).unwrap();
    let features = dev.split(' ').skip_while(|word| *word != "--features").nth(1).unwrap();
    compare(&["--edges=no-dev", "--features", features], "only tests enable a feature; add it to the alias `dev`");
    for member in packages(&["--depth=0"]) {
        compare(&["--package", name(&member)], "add the missing features to the dev-dependency cairn-dev-deps");
    }
}

#[test]
fn default_tests_need_no_aws_sdk_criterion_or_jemalloc() {
    for package in packages(&["--no-default-features"]) {
        assert!(!["aws-sdk-s3", "criterion", "tikv-jemalloc-sys"].contains(&name(&package)), "{package}");
    }
}

#[test]
fn released_program_has_no_test_features() {
    for package in packages(&["--edges=no-dev"]) {
        assert!(!package.contains("test-util"), "{package}");
    }
}

#[test]
fn released_program_has_jemalloc_and_no_test_support() {
    let packages = packages(&["--edges=no-dev", "--package=cairn", "--target=x86_64-unknown-linux-gnu"]);
    assert!(packages.iter().any(|package| name(package) == "tikv-jemallocator"));
    for package in &packages {
        assert!(!["cairn-invariants", "cairn-test-support"].contains(&name(package)), "{package}");
    }
}

/// With `test = false`, a test in `src` would never run. Without it, a crate without unit tests is compiled twice for nothing.
#[test]
fn unit_tests_are_built_exactly_where_they_exist() {
    let sources = files(".rs");
    for path in files("Cargo.toml") {
        let manifest: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        let Some(library) = manifest.get("lib") else { continue };
        let is_off = |target: &str| library.get(target).and_then(toml::Value::as_bool) == Some(false);
        let in_crate = sources.iter().filter(|source| source.starts_with(path.with_file_name("src")));
        let has_tests = |text: String| ["#[test]", "#[tokio::test", "cfg(test)"].iter().any(|mark| text.contains(mark));
        let with_tests: Vec<_> = in_crate.filter(|source| has_tests(fs::read_to_string(source).unwrap())).collect();
        if is_off("test") {
            assert!(with_tests.is_empty(), "move the tests of these files to the crate's `tests`: {with_tests:#?}");
        } else {
            assert!(!with_tests.is_empty(), "{} needs `test = false`", relative(&path));
        }
        assert!(is_off("doctest"), "{} needs `doctest = false`", relative(&path));
    }
}

#[test]
fn hidden_modules_are_imported_only_by_tests() {
    let mut hidden = Vec::new();
    for dir in ["gateway", "metadata", "repair"] {
        let text = fs::read_to_string(root().join(dir).join("src/lib.rs")).unwrap();
        let modules = text.split("#[doc(hidden)]\npub mod ").skip(1).map(|rest| rest.split(';').next().unwrap());
        hidden.extend(modules.map(|module| format!("cairn_{dir}::{module}::")));
    }
    assert!(!hidden.is_empty());
    for path in files(".rs").iter().filter(|path| !relative(path).contains("tests/")) {
        let text = fs::read_to_string(path).unwrap();
        for module in &hidden {
            assert!(!text.contains(module), "{} imports {module}, which is public only for tests", relative(path));
        }
    }
}
