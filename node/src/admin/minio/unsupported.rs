//! Names the Cairn command that replaces an unsupported service of MinIO.

/// The paths below `/minio/` that belong to services. All others are keys of a bucket named `minio`.
const SERVICES: [&str; 7] =
    ["admin/v1/", "admin/v2/", "admin/v3/", "kms/v1/", "v2/metrics/", "metrics/v3", "prometheus/metrics"];

/// Maps path prefixes to what Cairn offers instead. A prefix follows `/minio/admin/VERSION/`, or else `/minio/`.
const REPLACEMENTS: &[(&[&str], &str)] = &[
    (&["trace"], "`cairn trace`"),
    (&["heal", "background-heal", "scanner"], "`cairn repair` or `cairn scrub`"),
    (&["config", "get-config", "set-config", "del-config", "help-config"], "the settings in `cairn server --help`"),
    (&["service", "update"], "your service manager, after `cairn node can-stop`"),
    (&["log"], "the standard error of `cairn server`"),
    (&["idp"], "`cairn sso`"),
    (&["kms"], "`cairn kms`"),
    (
        &["set-remote-target", "list-remote-targets", "remove-remote-target", "replication", "site-replication"],
        "`cairn target add` and `cairn replication`",
    ),
    (&["tier"], "`cairn drive set-class` and `cairn profile`"),
    (&["pools"], "`cairn node drain`"),
    (&["rebalance"], "`cairn rebalance`"),
    (&["speedtest"], "`cairn bench`"),
    (&["healthinfo", "inspect-data"], "`cairn status`"),
    (&["export-"], "`cairn export`"),
    (&["import-"], "`cairn apply`"),
    (&["accountinfo", "datausageinfo"], "`cairn bucket ls`"),
    (&["storageinfo"], "`cairn drive ls`"),
    (&["set-group-status", "set-user-or-group-policy"], "`cairn group` or `cairn user` to attach and detach policies"),
    (&["v2/metrics", "metrics/v3", "prometheus"], "the Prometheus endpoint of `cairn server --metrics 0.0.0.0:9200`"),
    (&["top", "metrics", "bandwidth"], "`cairn top`"),
];

/// The error message for a path; `None` if it is not that of a service.
pub(super) fn message(path: &str) -> Option<String> {
    let path = path.strip_prefix("/minio/")?;
    let service = SERVICES.iter().find(|service| path.starts_with(*service))?;
    let name = if service.starts_with("admin/") { &path[service.len()..] } else { path };
    let replacement = REPLACEMENTS.iter().find(|(prefixes, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    let replacement =
        replacement.map_or("`cairn --help` to list the supported commands", |(_, replacement)| replacement);
    Some(format!("not supported by Cairn; use {replacement}"))
}
