//! The table of routes, and the parsing of a request's path and query.

use std::collections::BTreeMap;

use http::Method;
use percent_encoding::percent_decode_str;

use crate::catalog::PageRequest;
use crate::error::{Error, Result};
use crate::names::Kind::{self, Table, View};
use crate::names::{Identifier, Namespace};

/// Separates the levels of a namespace in a path or a query.
pub(super) const SEPARATOR: char = '\u{1f}';

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Config,
    ListNamespaces,
    CreateNamespace,
    LoadNamespace,
    NamespaceExists,
    DropNamespace,
    UpdateNamespace,
    List(Kind),
    Create(Kind),
    Register(Kind),
    Load(Kind),
    Exists(Kind),
    Commit(Kind),
    Drop(Kind),
    Rename(Kind),
    Credentials,
    Metrics,
    Transaction,
}

/// Each route as `GET /v1/config` reports it, with the operation name under which its requests are recorded.
#[rustfmt::skip]
pub(super) const ROUTES: &[(&str, &str, Operation)] = {
    use Operation::*;
    &[
        ("GET /v1/config",                                                     "GetConfig",         Config),
        ("GET /v1/{prefix}/namespaces",                                        "ListNamespaces",    ListNamespaces),
        ("POST /v1/{prefix}/namespaces",                                       "CreateNamespace",   CreateNamespace),
        ("GET /v1/{prefix}/namespaces/{namespace}",                            "LoadNamespace",     LoadNamespace),
        ("HEAD /v1/{prefix}/namespaces/{namespace}",                           "NamespaceExists",   NamespaceExists),
        ("DELETE /v1/{prefix}/namespaces/{namespace}",                         "DropNamespace",     DropNamespace),
        ("POST /v1/{prefix}/namespaces/{namespace}/properties",                "UpdateNamespace",   UpdateNamespace),
        ("GET /v1/{prefix}/namespaces/{namespace}/tables",                     "ListTables",        List(Table)),
        ("POST /v1/{prefix}/namespaces/{namespace}/tables",                    "CreateTable",       Create(Table)),
        ("POST /v1/{prefix}/namespaces/{namespace}/register",                  "RegisterTable",     Register(Table)),
        ("GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",             "LoadTable",         Load(Table)),
        ("HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",            "TableExists",       Exists(Table)),
        ("POST /v1/{prefix}/namespaces/{namespace}/tables/{table}",            "UpdateTable",       Commit(Table)),
        ("DELETE /v1/{prefix}/namespaces/{namespace}/tables/{table}",          "DropTable",         Drop(Table)),
        ("GET /v1/{prefix}/namespaces/{namespace}/tables/{table}/credentials", "LoadCredentials",   Credentials),
        ("POST /v1/{prefix}/namespaces/{namespace}/tables/{table}/metrics",    "ReportMetrics",     Metrics),
        ("POST /v1/{prefix}/tables/rename",                                    "RenameTable",       Rename(Table)),
        ("POST /v1/{prefix}/transactions/commit",                              "CommitTransaction", Transaction),
        ("GET /v1/{prefix}/namespaces/{namespace}/views",                      "ListViews",         List(View)),
        ("POST /v1/{prefix}/namespaces/{namespace}/views",                     "CreateView",        Create(View)),
        ("POST /v1/{prefix}/namespaces/{namespace}/register-view",             "RegisterView",      Register(View)),
        ("GET /v1/{prefix}/namespaces/{namespace}/views/{view}",               "LoadView",          Load(View)),
        ("HEAD /v1/{prefix}/namespaces/{namespace}/views/{view}",              "ViewExists",        Exists(View)),
        ("POST /v1/{prefix}/namespaces/{namespace}/views/{view}",              "UpdateView",        Commit(View)),
        ("DELETE /v1/{prefix}/namespaces/{namespace}/views/{view}",            "DropView",          Drop(View)),
        ("POST /v1/{prefix}/views/rename",                                     "RenameView",        Rename(View)),
    ]
};

/// The parsed method, path and query of a request.
#[derive(Debug)]
pub struct Route {
    pub(super) operation: Operation,
    pub name: &'static str,
    /// The values of the placeholders: the warehouse, the namespace, and the table or view.
    variables: Vec<String>,
    query: BTreeMap<String, String>,
}

/// The parts of `path` that stand for the placeholders of a route, if it matches.
fn capture<'p>(route: &str, method: &Method, path: &'p str) -> Option<Vec<&'p str>> {
    let mut segments = path.split('/');
    let mut variables = Vec::new();
    for expected in route.strip_prefix(method.as_str())?.strip_prefix(' ')?.split('/') {
        match segments.next()? {
            segment if expected.starts_with('{') => variables.push(segment),
            segment if segment == expected => {}
            _ => return None,
        }
    }
    segments.next().is_none().then_some(variables)
}

/// Some releases of the Java client encode a space in a path as `+`.
fn decode(segment: &str) -> Result<String> {
    Ok(percent_decode_str(&segment.replace('+', " ")).decode_utf8().map_err(Error::invalid)?.into_owned())
}

impl Route {
    /// `path` starts with `/v1/`. It is percent-encoded, like the query.
    pub fn parse(method: &Method, path: &str, query: &str) -> Result<Self> {
        let found = ROUTES.iter().find_map(|(route, name, it)| Some((capture(route, method, path)?, *name, *it)));
        let Some((variables, name, operation)) = found else {
            return Err(Error::Unsupported(format!(
                "The catalog has no route {method} {path}. Its URL ends with /_iceberg"
            )));
        };
        let variables = variables.into_iter().map(decode).collect::<Result<_>>()?;
        let mut route = Self { operation, name, variables, query: BTreeMap::new() };
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if route.query.insert(name.to_string(), value.into_owned()).is_some() {
                return Err(Error::Invalid(format!("The parameter {name} is repeated")));
            }
        }
        Ok(route)
    }

    pub fn warehouse(&self) -> &str {
        let configured = self.parameter("warehouse").unwrap_or_default();
        self.variables.first().map_or(configured.trim_start_matches("s3://").trim_end_matches('/'), String::as_str)
    }

    /// Adjusts an error for this route. For a commit, a 503 becomes "outcome unknown", because after a 503 clients may delete
    /// files that an earlier attempt has already committed.
    pub fn report(&self, error: Error) -> Error {
        match (error, self.operation) {
            (Error::Unavailable(reason), Operation::Commit(_) | Operation::Transaction) => {
                Error::OutcomeUnknown(reason)
            }
            (error, _) => error,
        }
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn namespace(&self) -> Result<Namespace> {
        Namespace::parse(&self.variables[1], SEPARATOR)
    }

    /// Reports an invalid name as not found. Engines look up names such as `sales.my table.snapshots`, and expect 404.
    pub(super) fn identifier(&self, kind: Kind) -> Result<Identifier> {
        let name = &self.variables[2];
        let id = self.namespace().and_then(|namespace| Identifier::new(namespace, name));
        id.map_err(|reason| Error::NoSuchEntry(kind, format!("{name}. {reason}")))
    }

    pub(super) fn parent(&self) -> Result<Option<Namespace>> {
        // Decode `parent` a second time, because some clients percent-encode the separator twice.
        self.parameter("parent").map(|parent| Namespace::parse(&decode(parent)?, SEPARATOR)).transpose()
    }

    /// Parses the paging parameters. A client that supports paging sends an empty `pageToken` for the first page.
    pub(super) fn page(&self) -> Result<PageRequest<'_>> {
        let size = self.parameter("pageSize").map(str::parse).transpose();
        let size = size.map_err(|_| Error::invalid("pageSize must be a positive number"))?;
        let size = size.or(self.query.contains_key("pageToken").then_some(usize::MAX));
        Ok(PageRequest { token: self.parameter("pageToken"), size })
    }

    pub(super) fn requests_purge(&self) -> Result<bool> {
        let value = self.parameter("purgeRequested").unwrap_or("false").to_ascii_lowercase();
        value.parse().map_err(|_| Error::invalid("purgeRequested must be true or false"))
    }
}
