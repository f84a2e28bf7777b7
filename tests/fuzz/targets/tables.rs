//! The parsers of the Iceberg catalog: metadata files, the requests that create and change them, and routes.

use cairn_tables::metadata::{Change, Environment, Metadata};
use cairn_tables::rest::Route;
use cairn_tables::{Identifier, Kind, Namespace};

use super::{SEPARATOR, parts, split};

const ENVIRONMENT: Environment = Environment { now_ms: 1_000_000, random: [7; 16], location: "s3://lake/t" };

/// The input's first part is a metadata file or a create request. The other parts are commits or transactions.
pub fn metadata(input: &[u8]) -> bool {
    [Kind::Table, Kind::View].into_iter().any(|kind| commit_all(kind, &split(input, SEPARATOR)).is_some())
}

fn commit_all(kind: Kind, documents: &[&[u8]]) -> Option<Metadata> {
    let (first, requests) = documents.split_first()?;
    let first = Metadata::parse(kind, first).or_else(|_| Metadata::create(kind, first, &ENVIRONMENT));
    let mut current = first.ok().map(|metadata| reload(kind, &metadata));
    for request in requests {
        let transaction = Change::parse_transaction(request).ok().filter(|_| kind == Kind::Table);
        for change in transaction.or_else(|| Some(vec![Change::parse(kind, request).ok()?]))? {
            let is_repeated = change.adds_snapshots() && current.as_ref().is_some_and(|it| change.is_contained_in(it));
            let base = current.map(|metadata| (metadata, "s3://lake/t/0.metadata.json"));
            let applied = change.apply(base, &ENVIRONMENT).ok()?;
            assert!(!is_repeated, "a snapshot was added twice");
            assert_eq!(applied.metadata.location(), ENVIRONMENT.location);
            current = Some(reload(kind, &applied.metadata));
        }
    }
    current
}

fn reload(kind: Kind, metadata: &Metadata) -> Metadata {
    let file = metadata.to_json().unwrap();
    let reloaded = Metadata::parse(kind, file.as_bytes()).unwrap();
    assert_eq!(reloaded.to_json().unwrap(), file);
    assert_ne!(reloaded.summary().format_version, 0, "the summary is empty");
    reloaded
}

/// The parts are the method, the path and the query.
pub fn route(input: &[u8]) -> bool {
    let [method, path, query] = parts(input).map(String::from_utf8_lossy);
    let Ok(method) = method.parse() else { return false };
    let Ok(route) = Route::parse(&method, &path, &query) else { return false };
    // The warehouse is the only decoded variable that `Route` exposes, so use it to test namespaces and identifiers too.
    let name = route.warehouse();
    let is_valid = Namespace::parse(name, '.').and_then(|namespace| Identifier::new(namespace, name)).is_ok();
    assert!(!is_valid || !name.contains(['/', '%', '@']), "{name} would escape from its key");
    is_valid
}

pub fn route_samples() -> Vec<Vec<u8>> {
    let routes = [
        ["GET", "/v1/config", "warehouse=s3%3A%2F%2Flake%2F"],
        ["GET", "/v1/lake.eu/namespaces", "parent=sales%1Feu&pageToken=&pageSize=10"],
        ["DELETE", "/v1/l%61ke/namespaces/sales%1Feu/tables/new+orders", "purgeRequested=true"],
    ];
    routes.map(|route| route.map(str::as_bytes).join(SEPARATOR)).into()
}
