//! Repository conventions that the compiler cannot check: crate dependencies, file headers, and references in
//! the documentation.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod build;
mod citations;
mod platform;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level folders, from the lowest layer to the highest. A crate depends only on its own folder and on earlier ones.
const FOLDER_ORDER: &[&str] = &[
    "lib",
    "storage-node",
    "metadata",
    "placement",
    "gateway",
    "admin",
    "repair",
    "services",
    "console",
    "node",
    "benches",
    "src",
    "tests",
];

/// The crates that each crate may depend on. Dev-dependencies are not restricted.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("cairn-core", &[]),
    ("cairn-loadgen", &["cairn-core", "cairn-s3-client"]),
    ("cairn-platform", &[]),
    ("cairn-filesystem", &["cairn-core", "cairn-platform"]),
    ("cairn-journal", &["cairn-core", "cairn-filesystem", "cairn-platform"]),
    ("cairn-cluster", &["cairn-core", "cairn-platform"]),
    ("cairn-erasure", &["cairn-core"]),
    ("cairn-storage-node", &["cairn-core", "cairn-journal", "cairn-jobs", "cairn-platform"]),
    ("cairn-state-machine", &["cairn-core"]),
    ("cairn-oplog", &["cairn-core", "cairn-journal"]),
    ("cairn-lsm", &["cairn-core", "cairn-journal"]),
    ("cairn-metadata", &["cairn-core", "cairn-journal", "cairn-state-machine", "cairn-oplog", "cairn-lsm"]),
    ("cairn-placement", &["cairn-core", "cairn-erasure", "cairn-state-machine", "cairn-metadata"]),
    ("cairn-md5", &[]),
    ("base2histogram", &[]),
    ("cairn-http-client", &[]),
    ("cairn-s3-client", &["cairn-core", "cairn-http-client", "cairn-md5"]),
    ("cairn-tables", &["cairn-core", "cairn-s3-client"]),
    ("cairn-iam", &["cairn-core", "cairn-state-machine"]),
    ("cairn-identity", &["cairn-core", "cairn-state-machine", "cairn-metadata", "cairn-iam", "cairn-http-client"]),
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
            "cairn-identity",
            "cairn-objects",
            "cairn-platform",
            "cairn-s3-client",
            "cairn-tables",
        ],
    ),
    (
        "cairn-repair",
        &[
            "cairn-core",
            "cairn-erasure",
            "cairn-state-machine",
            "cairn-metadata",
            "cairn-placement",
            "cairn-jobs",
            "cairn-metadata-jobs",
        ],
    ),
    (
        "cairn-backup",
        &[
            "cairn-admin-api",
            "cairn-core",
            "cairn-erasure",
            "cairn-http-client",
            "cairn-journal",
            "cairn-state-machine",
            "cairn-metadata",
            "cairn-placement",
            "cairn-s3-client",
            "cairn-jobs",
            "cairn-metadata-jobs",
        ],
    ),
    (
        "cairn-events",
        &[
            "cairn-core",
            "cairn-http-client",
            "cairn-iam",
            "cairn-md5",
            "cairn-metadata",
            "cairn-objects",
            "cairn-state-machine",
            "cairn-s3-client",
            "cairn-jobs",
        ],
    ),
    ("cairn-admin-api", &["cairn-core", "cairn-http-client", "cairn-s3-client", "cairn-jobs"]),
    (
        "cairn-apply",
        &[
            "cairn-admin-api",
            "cairn-core",
            "cairn-gateway",
            "cairn-iam",
            "cairn-identity",
            "cairn-state-machine",
            "cairn-s3-client",
        ],
    ),
    (
        "cairn-console",
        &[
            "cairn-admin-api",
            "cairn-apply",
            "cairn-core",
            "cairn-gateway",
            "cairn-iam",
            "cairn-identity",
            "cairn-s3-client",
            "cairn-tables",
        ],
    ),
    (
        "cairn-node",
        &[
            "cairn-admin-api",
            "cairn-apply",
            "cairn-backup",
            "cairn-cluster",
            "cairn-console",
            "cairn-core",
            "cairn-erasure",
            "cairn-events",
            "cairn-gateway",
            "cairn-http-client",
            "cairn-iam",
            "cairn-identity",
            "cairn-objects",
            "cairn-journal",
            "cairn-lsm",
            "cairn-metadata",
            "cairn-oplog",
            "cairn-platform",
            "cairn-placement",
            "cairn-repair",
            "cairn-state-machine",
            "cairn-storage-node",
            "cairn-s3-client",
            "cairn-jobs",
            "cairn-metadata-jobs",
            "cairn-history",
            "cairn-standby",
            "cairn-lifecycle",
            "cairn-offsite",
            "cairn-migration",
            "cairn-minio-drives",
        ],
    ),
    ("cairn-dev-deps", &[]),
    (
        "cairn-standby",
        &[
            "cairn-core",
            "cairn-erasure",
            "cairn-events",
            "cairn-http-client",
            "cairn-iam",
            "cairn-identity",
            "cairn-jobs",
            "cairn-metadata",
            "cairn-objects",
            "cairn-placement",
            "cairn-s3-client",
            "cairn-state-machine",
        ],
    ),
    ("cairn-jobs", &["cairn-core"]),
    ("cairn-metadata-jobs", &["cairn-core", "cairn-jobs", "cairn-metadata", "cairn-state-machine"]),
    (
        "cairn-history",
        &["cairn-core", "cairn-jobs", "cairn-metadata", "cairn-metadata-jobs", "cairn-repair", "cairn-state-machine"],
    ),
    (
        "cairn-offsite",
        &[
            "cairn-backup",
            "cairn-core",
            "cairn-erasure",
            "cairn-jobs",
            "cairn-metadata",
            "cairn-placement",
            "cairn-repair",
            "cairn-s3-client",
            "cairn-state-machine",
        ],
    ),
    (
        "cairn-lifecycle",
        &[
            "cairn-core",
            "cairn-offsite",
            "cairn-jobs",
            "cairn-metadata",
            "cairn-metadata-jobs",
            "cairn-repair",
            "cairn-state-machine",
        ],
    ),
    (
        "cairn-migration",
        &[
            "cairn-core",
            "cairn-events",
            "cairn-jobs",
            "cairn-md5",
            "cairn-metadata",
            "cairn-minio-drives",
            "cairn-objects",
            "cairn-s3-client",
            "cairn-state-machine",
        ],
    ),
    ("cairn-minio-drives", &["cairn-platform"]),
    ("cairn-fuzz", &[]),
    ("cairn-repair-tests", &[]),
    ("cairn-gateway-tests", &[]),
    ("cairn-metadata-tests", &[]),
    ("cairn-verify", &[]),
    ("cairn-state-machine-tests", &[]),
    ("cairn-test-support", &["cairn-core", "cairn-cluster", "cairn-filesystem"]),
    ("cairn-invariants", &["cairn-core", "cairn-state-machine"]),
    (
        "cairn-harness",
        &["cairn-core", "cairn-journal", "cairn-node", "cairn-platform", "cairn-s3-client", "cairn-http-client"],
    ),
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
                if path != root().join("target") && ![".git", "cairn-data"].contains(&name) {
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

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

struct Crate {
    folder: String,
    /// The workspace crates that it depends on, without dev-dependencies.
    dependencies: Vec<String>,
}

fn crates() -> BTreeMap<String, Crate> {
    let mut crates = BTreeMap::new();
    for manifest in files("Cargo.toml") {
        let text = fs::read_to_string(&manifest).unwrap();
        let name = text.lines().find_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"')).unwrap();
        let folder = relative(&manifest).split_once('/').map_or("src", |(folder, _)| folder).to_owned();
        let section = text.split("[dependencies]").nth(1).unwrap_or_default().split("\n[").next().unwrap_or_default();
        let names = section.lines().filter_map(|line| line.split(['.', ' ']).next());
        let dependencies = names.filter(|name| name.starts_with("cairn")).map(str::to_owned).collect();
        crates.insert(name.to_owned(), Crate { folder, dependencies });
    }
    crates
}

#[test]
fn crate_dependencies_follow_the_layering() {
    let allowed: BTreeMap<_, _> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut crates = crates();
    crates.remove("cairn");
    for (name, Crate { dependencies, .. }) in &crates {
        let allowed =
            allowed.get(name.as_str()).unwrap_or_else(|| panic!("{name} has no entry in ALLOWED_DEPENDENCIES"));
        for dependency in dependencies {
            assert!(allowed.contains(&dependency.as_str()), "{name} must not depend on {dependency}");
        }
    }
    assert_eq!(crates.len(), ALLOWED_DEPENDENCIES.len());
}

#[test]
fn folders_follow_the_layering() {
    let crates = crates();
    let layer = |folder: &str| {
        FOLDER_ORDER.iter().position(|it| *it == folder).unwrap_or_else(|| panic!("{folder} is not in FOLDER_ORDER"))
    };
    for (name, Crate { folder, dependencies }) in &crates {
        for dependency in dependencies {
            let other = &crates[dependency].folder;
            assert!(layer(other) <= layer(folder), "{name} in {folder}/ must not depend on {dependency} in {other}/");
        }
    }
}

#[test]
fn files_have_a_header() {
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let text = fs::read_to_string(&path).unwrap();
        if !text.starts_with("//!") {
            wrong.push(format!("{} does not begin with //!", relative(&path)));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Only `document.rs` may read a request body into memory, because it charges that memory to the budget.
#[test]
fn bodies_are_read_in_one_place() {
    const DOCUMENT: &str = "gateway/src/http/body/document.rs";
    let rules: [(&str, &[&str]); 8] = [
        ("store_all_", &[]),
        ("BodyStream", &[]),
        ("into_data_stream", &[]),
        ("body::to_bytes", &[]),
        // The fields of a POST form need no memory reservation, and the admin router gets bodies that are already in memory.
        ("BodyExt", &[DOCUMENT, "gateway/src/s3/post_object.rs", "node/src/admin/router.rs"]),
        // These files only pass body frames on, without collecting them.
        (
            ".poll_frame(",
            &["gateway/src/http/", "gateway/src/protocol/form_file.rs", "gateway/src/recording/recorder.rs"],
        ),
        ("monitor.stream()", &["gateway/src/request/admission.rs", "gateway/src/request/service.rs"]),
        // The last two listeners read no body.
        (
            "<Incoming>",
            &[
                "gateway/src/http/server.rs",
                "gateway/src/request/service.rs",
                "gateway/src/frontend.rs",
                "node/src/metrics/listener.rs",
                "node/src/process/not_ready.rs",
            ],
        ),
    ];
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let name = relative(&path);
        if name.contains("/tests") || !["gateway/", "console/", "node/src/"].iter().any(|dir| name.starts_with(dir)) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let outside_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for (pattern, allowed) in rules {
            if outside_tests.contains(pattern) && !allowed.iter().any(|allowed| name.starts_with(allowed)) {
                wrong.push(format!("{name} uses {pattern}"));
            }
        }
    }
    assert!(wrong.is_empty(), "read bodies with {DOCUMENT}: {wrong:#?}");
}

/// Code must decide by an error's type, because its message may be reworded or quote a path. `legacy_text` is the exception for
/// rows that release 0.2.0 wrote.
#[test]
fn no_decision_searches_a_message() {
    // These files search the error messages of sled, s3s, serde and other servers, which lack typed errors for the cases.
    let foreign = [
        "gateway/src/protocol/response.rs",
        "node/src/config/sources.rs",
        "node/src/metrics_history/database.rs",
        "services/events/src/publish/nats.rs",
        "src/commands/target.rs",
        "storage-node/src/index/sled.rs",
    ];
    // These files search a message only to decide how to print it.
    let printing = ["gateway/tables/src/store.rs", "src/commands/pasteable.rs"];
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let name = relative(&path);
        let is_exempt = |part: &&str| name.contains(*part);
        if ["tests", "benches/", "legacy_text.rs"].iter().chain(&foreign).chain(&printing).any(is_exempt) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for message in ["error", "error.to_string()", "message", "problem", "reason"] {
            let searches = ["contains", "starts_with", "ends_with", "strip_prefix", "split_once"];
            let found = searches.iter().map(|search| format!("{message}.{search}(")).filter(|call| code.contains(call));
            wrong.extend(found.map(|call| format!("{name} has {call}")));
        }
    }
    assert!(wrong.is_empty(), "add a variant or a field to the error instead: {wrong:#?}");
}

/// Only `HttpClient` with `Reach::Public` checks addresses. Any other code that connects needs a row in
/// `outgoing-connections.md` that says who chooses its addresses.
#[test]
fn unchecked_outgoing_connections_are_documented() {
    let page = fs::read_to_string(root().join("docs/reference/outgoing-connections.md")).unwrap();
    let mut listed: Vec<_> = page.split('`').filter(|name| name.ends_with(".rs")).collect();
    listed.sort_unstable();
    let patterns =
        ["Reach::Any", "Reach::*", "Reach::{", "TcpStream::connect", "client::legacy", "LdapConn", "rskafka::"];
    let mut found = Vec::new();
    for path in files(".rs") {
        let name = relative(&path);
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let is_exempt = ["tests/", "tests.rs", "benches/", "lib/http-client/"].iter().any(|part| name.contains(part));
        let connects_socket = code.contains("Socket::") && code.contains(".connect(");
        if !is_exempt && (connects_socket || patterns.iter().any(|pattern| code.contains(pattern))) {
            found.push(name);
        }
    }
    found.sort_unstable();
    assert_eq!(found, listed);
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
                broken.push(format!("{}: {target}", relative(&path)));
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
        let names_tests = path.ends_with("docs/invariants.md");
        // After a split at backticks, every second piece is a code span.
        for name in text.split('`').skip(1).step_by(2) {
            let found = if name.contains('/') && name.ends_with(".rs") {
                [root(), path.parent().unwrap()].iter().any(|dir| dir.join(name).exists())
            } else {
                !names_tests || name.matches('_').count() < 2 || code.contains(&format!("fn {name}("))
            };
            if !found {
                gone.push(format!("{}: {name}", relative(&path)));
            }
        }
    }
    assert!(gone.is_empty(), "{gone:#?}");
}

#[test]
fn admin_api_page_lists_exactly_the_endpoints() {
    let page = fs::read_to_string(root().join("docs/reference/admin-api.md")).unwrap();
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
    let allowed = [
        "gateway/src/authz/decision.rs",
        // Evaluates hypothetical requests.
        "gateway/src/authz/explain.rs",
        // Finds the access log for a request that was rejected before its bucket was looked up.
        "gateway/src/recording/recorder.rs",
        // The target bucket of PutBucketLogging is named in the body. It is looked up in the view that authorized the request.
        "gateway/src/s3/bucket/logging.rs",
        // CORS rules and website configurations are public.
        "gateway/src/web/cors.rs",
        "gateway/src/web/website_host.rs",
    ];
    let resolves = |path: &&PathBuf| {
        let text = fs::read_to_string(path).unwrap();
        ["gateway/src", "gateway/iam", "gateway/objects"].iter().any(|dir| path.starts_with(root().join(dir)))
            && (text.contains("bucket_by_name") || text.contains("BucketNameRow"))
    };
    assert_eq!(files(".rs").iter().filter(resolves).map(|path| relative(path)).collect::<Vec<_>>(), allowed);
}

/// The state machine's row cache assumes that the table determines the type of a row, and panics otherwise.
#[test]
fn each_table_has_one_row_type() {
    let mut tables = BTreeMap::new();
    for path in files(".rs").iter().filter(|path| relative(path).starts_with("metadata/state-machine/src/")) {
        for rest in fs::read_to_string(path).unwrap().split("const TABLE: Table = ").skip(1) {
            let table = rest.split(';').next().unwrap();
            let other = tables.insert(table.to_owned(), relative(path));
            assert_eq!(other, None, "{} has a second row type for {table}", relative(path));
        }
    }
    assert!(tables.len() > 70, "{tables:?}");
}

/// Searches for the unchecked arithmetic that `clippy::arithmetic_side_effects` misses, such as `Iterator::sum`.
#[test]
fn state_machine_has_no_unchecked_sum_or_difference() {
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let name = relative(&path);
        if !name.starts_with("metadata/state-machine/src/") || name.contains("/tests") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap().replace(".sum::<usize>()", "");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for line in code.lines().map(|line| line.split("//").next().unwrap()) {
            let is_constant = |word: &str| !word.is_empty() && !word.contains(char::is_lowercase);
            let subtracts = line.match_indices(" - ").any(|(at, _)| {
                let left = line[..at].rsplit([' ', '(']).next().unwrap();
                let right = line[at + 3..].split([' ', ')']).next().unwrap();
                !is_constant(left.trim_end_matches(')')) || !is_constant(right)
            });
            if subtracts || [" -= ", ".sum(", ".sum::", ".product", ".pow("].iter().any(|it| line.contains(it)) {
                wrong.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    assert!(wrong.is_empty(), "see metadata/state-machine/src/arithmetic.rs: {wrong:#?}");
}

#[test]
fn only_the_verdict_decides_on_safety() {
    let verdict = ["admin/api/src/api/verdict.rs", "node/src/status/verdict"];
    // Each pattern would duplicate the verdict, construct one or read its inputs. It is listed with the files outside `verdict`
    // that may contain it.
    let rules: [(&str, &[&str]); 10] = [
        (".fully_redundant", &[]),
        ("status.reasons", &[]),
        ("data.survives_", &[]),
        ("SafetyFinding {", &[]),
        ("SafetyFinding::new", &[]),
        ("needs_attention:", &[]),
        (".set_verdict(", &["node/src/status/observe.rs"]),
        (".margins(", &["node/src/status/observe.rs"]),
        (".stripes_by_margin", &["node/src/status/report.rs", "node/src/metrics/status.rs"]),
        ("\"SAFE", &["admin/api/src/format/safety.rs"]),
    ];
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let (name, text) = (relative(&path), fs::read_to_string(&path).unwrap());
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        if is_in(&["src/", "node/", "console/"]) && !is_in(&verdict) && !name.contains("/tests") {
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let broken = rules.iter().filter(|(pattern, allowed)| code.contains(pattern) && !is_in(allowed));
            wrong.extend(broken.map(|(pattern, _)| format!("{name}: {pattern}")));
        }
    }
    assert!(wrong.is_empty(), "display `ClusterStatus::verdict()` instead: {wrong:#?}");
}

#[test]
fn every_crate_has_a_readme() {
    for manifest in files("Cargo.toml") {
        let readme = manifest.with_file_name("README.md");
        assert!(readme.exists(), "{} is missing", relative(&readme));
    }
}

#[test]
fn adr_index_is_complete_and_has_no_gaps() {
    let index = fs::read_to_string(root().join("docs/adr/README.md")).unwrap();
    let cells = index.lines().filter_map(|row| row.split('|').nth(1));
    let mut numbers: Vec<u32> =
        cells.flat_map(|cell| cell.split(',')).filter_map(|it| it.trim().parse().ok()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=numbers.len() as u32).collect::<Vec<_>>());
    for path in files(".md").iter().filter(|path| path.parent().unwrap().ends_with("docs/adr")) {
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(name == "README.md" || index.contains(&format!("]({name}")), "{name} is not in the index");
    }
}

/// The tests of the guides fill in the output, as `tests/harness/src/guide.rs` describes. A reader should see a plan before agreeing to it.
#[test]
fn transcripts_have_all_output_and_confirm_nothing_in_advance() {
    for path in files(".md").iter().filter(|path| relative(path).starts_with("docs/")) {
        let page = fs::read_to_string(path).unwrap();
        for transcript in page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next()) {
            let word = transcript.split_whitespace().find(|word| ["...", "--yes"].contains(word));
            assert_eq!(word, None, "{}:\n{transcript}", relative(path));
        }
    }
}

#[test]
fn every_documentation_page_is_in_the_book() {
    let summary = fs::read_to_string(root().join("docs/SUMMARY.md")).unwrap();
    let missing: Vec<_> = files(".md")
        .iter()
        .filter_map(|path| Some(relative(path).strip_prefix("docs/")?.to_owned()))
        .filter(|page| page != "SUMMARY.md" && !summary.contains(&format!("]({page})")))
        .collect();
    assert!(missing.is_empty(), "not in docs/SUMMARY.md: {missing:#?}");
}

/// The first segment of every `crate::` path in a file, including those inside `crate::{...}`.
fn crate_imports(text: &str) -> Vec<String> {
    let code: String = text.lines().map(|line| line.split("//").next().unwrap()).collect();
    let first_segment =
        |path: &str| path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let mut imports = Vec::new();
    for path in code.split("crate::").skip(1) {
        match path.strip_prefix('{') {
            Some(group) => imports.extend(group.split(';').next().unwrap().split(',').map(first_segment)),
            None => imports.push(first_segment(path)),
        }
    }
    imports
}

#[test]
fn first_level_modules_have_no_import_cycle() {
    for dir in ["src", "node/src", "gateway/src", "console/src"] {
        let mut imports: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in files(".rs") {
            let Ok(inner) = path.strip_prefix(root().join(dir)) else { continue };
            let module = inner.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
            let text = fs::read_to_string(&path).unwrap();
            // Forbid paths that reach the crate root through `super`, because this check would miss such imports.
            let outside_tests = text.split("#[cfg(test)]").next().unwrap();
            let to_root = "super::".repeat(inner.iter().count());
            assert!(!outside_tests.contains(&to_root), "{} must use `crate::`", relative(&path));
            let others = crate_imports(&text).into_iter().filter(|import| import != module);
            imports.entry(module.to_owned()).or_default().extend(others);
        }
        assert!(imports.values().any(|modules| !modules.is_empty()), "no imports were found in {dir}");
        // Remove modules that import none of the remaining ones. Whatever is left is in a cycle or depends on one.
        while let Some((leaf, _)) = imports.iter().find(|(_, used)| !used.iter().any(|name| imports.contains_key(name)))
        {
            imports.remove(&leaf.clone());
        }
        assert!(imports.is_empty(), "import cycle in {dir} among {:?}", imports.keys());
    }
}

/// A log message must contain no variable data, because `cairn report` keeps messages and omits most fields.
#[test]
fn log_messages_are_constant() {
    let mut wrong = Vec::new();
    for path in files(".rs").into_iter().filter(|path| !relative(path).contains("tests")) {
        let text = fs::read_to_string(&path).unwrap();
        for call in ["info!(", "warn!(", "::error!("].iter().flat_map(|name| text.split(name).skip(1)) {
            let (mut depth, mut in_string) = (1, false);
            let call = call.replace("\\\"", "");
            for (at, character) in call.char_indices() {
                let is_field = !in_string && ["message,", "message ="].iter().any(|name| call[at..].starts_with(name));
                match character {
                    '"' => in_string = !in_string,
                    '(' if !in_string => depth += 1,
                    ')' if !in_string && depth == 1 => break,
                    ')' if !in_string => depth -= 1,
                    '{' if in_string && depth == 1 => wrong.push(relative(&path)),
                    _ if is_field && !call[..at].trim_end_matches(['%', ' ']).ends_with(['=', '.']) => {
                        wrong.push(relative(&path))
                    }
                    _ => {}
                }
            }
        }
    }
    assert!(wrong.is_empty(), "put the values in fields that are not named `message`: {wrong:#?}");
}
