//! The Iceberg catalog with pyiceberg, DuckDB and Spark. The tests themselves are the Python files in `tables`.

mod java_suite;

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::clients::Clients;
use cairn_harness::{long, skip};

use crate::{CAIRN, clients, fresh, run};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/s3/tables");
const REQUIREMENTS: &str = include_str!("tables/requirements.txt");
const LONG_REQUIREMENTS: &str = include_str!("tables/requirements-long.txt");
const SPARK_LIBRARIES: [&str; 2] = ["iceberg-spark-runtime-4.1_2.13", "iceberg-aws-bundle"];
const ICEBERG_VERSION: &str = "1.12.0";

fn cache() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("tables")
}

/// An interpreter with the clients, or `None` if the test must be skipped.
fn python() -> Option<Command> {
    clients()?;
    let installed = if long() {
        Clients::install(&cache().join("long"), &[REQUIREMENTS, LONG_REQUIREMENTS].concat())
    } else {
        Clients::install(&cache().join("clients"), REQUIREMENTS)
    };
    Some(installed.unwrap().python())
}

/// Installs Iceberg's libraries for Spark, and returns their directory.
fn spark_libraries() -> Option<PathBuf> {
    let dir = cache().join(format!("jars-{ICEBERG_VERSION}"));
    for library in SPARK_LIBRARIES {
        let mut maven = Command::new("mvn");
        maven.args(["-q", "-B", "dependency:copy"]);
        maven.arg(format!("-Dartifact=org.apache.iceberg:{library}:{ICEBERG_VERSION}"));
        maven.arg(format!("-DoutputDirectory={}", dir.display()));
        if !maven.status().is_ok_and(|status| status.success()) {
            skip("Iceberg for Spark cannot be installed; it needs Maven and Java 21");
            return None;
        }
    }
    Some(dir)
}

/// Runs `python` against a new server, with that interpreter and `cairn` on the path.
fn run_with_server(python: &mut Command) {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let own = [Path::new(python.get_program()), Path::new(CAIRN)].map(|program| program.parent().unwrap().to_owned());
    let inherited = env::var_os("PATH").unwrap_or_default();
    python.env("PATH", env::join_paths(own.into_iter().chain(env::split_paths(&inherited))).unwrap());
    python.env("CAIRN_DIR", server.dir()).env("AWS_EC2_METADATA_DISABLED", "true").env("PYTHONDONTWRITEBYTECODE", "1");
    println!("{}", run(python.current_dir(home.path())));
}

/// Spark takes part only in the long suite.
#[test]
fn iceberg_clients_work_with_the_catalog() {
    let Some(mut python) = python() else { return };
    if long()
        && let Some(dir) = spark_libraries()
    {
        python.env("ICEBERG_JARS", dir);
    }
    // Use a temporary `HOME`: DuckDB installs extensions there, and clients must not find the user's configuration.
    let home = tempfile::tempdir().unwrap();
    python.env("HOME", home.path());
    run_with_server(python.args(["-m", "pytest", SOURCES]));
}

#[test]
fn catalog_tests_of_pyiceberg_pass() {
    if long()
        && let Some(mut python) = python()
    {
        run_with_server(python.arg(Path::new(SOURCES).join("pyiceberg_suite.py")).arg(cache()));
    }
}
