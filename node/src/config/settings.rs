//! The table of all settings. Each is a key in the configuration file, a flag and an environment variable.
//!
//! To add a setting, add a row here and a field to `NodeConfig`, and regenerate `docs/reference/configuration.md`.

use std::fmt::Write as _;

use Kind::{Boolean, List, Number, Path, Secret, SecretFile, Text};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    Number,
    Boolean,
    /// Relative to the configuration file if it is set there.
    Path,
    /// Separated by commas, with ranges expanded.
    List,
    /// A list of paths, with ranges expanded. These are the positional arguments.
    Drives,
    /// Paths separated by commas, with ranges expanded.
    Paths,
    Secret,
    /// The path of a file that holds a secret setting. The key of that setting is this key without `_file`.
    SecretFile,
}

#[derive(Debug)]
pub struct Setting {
    /// The key in the configuration file: `name`, or `table.name` for a key in a TOML table.
    pub key: &'static str,
    pub flag: &'static str,
    pub kind: Kind,
    pub value_name: &'static str,
    pub help: &'static str,
}

impl Setting {
    pub fn variable(&self) -> String {
        format!("CAIRN_{}", self.flag.to_ascii_uppercase().replace('-', "_"))
    }
}

const fn row(
    key: &'static str,
    flag: &'static str,
    kind: Kind,
    value_name: &'static str,
    help: &'static str,
) -> Setting {
    Setting { key, flag, kind, value_name, help }
}

#[rustfmt::skip]
pub const SECTIONS: &[(&str, &[Setting])] = &[
    ("Storage", &[
        row("drives", "drives", Kind::Drives, "DIR",
            "One directory per drive, in any order. A range such as `/data/disk-{1..4}` is expanded. Commas and colons separate directories"),
        row("metadata_drives", "metadata-drives", Kind::Paths, "DIR,...",
            "Directories on flash, one per device, that take the operation log and the rows and no chunks. If there are fewer than the metadata has copies, they only cache the rows [default: metadata on the data drives]"),
        row("metadata_cache_only", "metadata-cache-only", Boolean, "BOOL",
            "Use --metadata-drives only as a cache, however many there are. For ephemeral disks, and before removing them [default: false]"),
        row("state", "state", Path, "DIR",
            "Directory for key files and the server's address; must not be on a data drive. Back up its cluster.json, which is needed to decrypt access keys [default: /var/lib/cairn; for a standalone server of a user who cannot write there, a directory in ~/.local/state/cairn]"),
        row("persistent_root", "persistent-root", Boolean, "BOOL",
            "Do not warn about drives or keys on the root filesystem of a container or on an overlay, because it is never discarded [default: false]"),
        row("memory", "memory", Text, "SIZE",
            "Memory budget of the process, such as `4GiB`, from which all caches and buffers are sized; at least 512MiB [default: three quarters of the RAM or of the cgroup's limit]"),
        row("index_cache_mib", "index-cache-mib", Number, "MIB",
            "Store each drive's chunk index on disk, with a cache of this size. This halves memory per chunk, but slows reads and startup [default: index in memory]"),
        row("log_retention.days", "log-retention-days", Number, "DAYS",
            "Days of the operation log to retain for `cairn log tail` [default: 7]"),
        row("log_retention.mib", "log-retention-mib", Number, "MIB",
            "Size limit of the retained log, at most 5% of the smallest drive [default: 1024]"),
        row("log_retention.audit_days", "log-retention-audit-days", Number, "DAYS",
            "Days for which the audit trail keeps new records [default: 365]"),
        row("backup.interval_seconds", "backup-interval-seconds", Number, "SECONDS",
            "How often changes of the metadata are written to its backups. A recovery from a backup loses the changes since the last time [default: 10]"),
    ]),
    ("S3 and console", &[
        row("listen", "listen", Text, "HOST:PORT",
            "Address of the S3 endpoint; `:9000` means all interfaces [default: 127.0.0.1:9000; for a cluster node, port 9000 on the host of --peer-listen]"),
        row("tls.certificate", "tls-cert", Path, "FILE",
            "Serve S3 and the console over TLS with this certificate chain (PEM). Replaced files are reloaded within seconds"),
        row("tls.key", "tls-key", Path, "FILE", "Private key of --tls-cert (PEM)"),
        row("domains", "domains", List, "NAME,...",
            "Also serve buckets at `BUCKET.NAME`, for virtual-hosted requests and websites [default: only `BUCKET.localhost`]"),
        row("region", "region", Text, "NAME",
            "Region that buckets and events report; use the same on all nodes. Requests may be signed for any region [default: us-east-1]"),
        row("cors_origins", "cors-origins", List, "ORIGIN,...",
            "Let web pages of these origins use the buckets that have no CORS rules; `*` means all origins, as in MinIO [default: none]"),
        row("trusted_proxies", "trusted-proxies", List, "CIDR,...",
            "Take the client's address and protocol from X-Forwarded-For and X-Forwarded-Proto if the peer is in one of these networks"),
        row("connections_max", "connections-max", Number, "COUNT",
            "The most client connections: at least 16, and at most one for each MiB of --memory, and half the limit on open files [default: 512 for each core, and at least 4096]"),
        row("signature_v2", "signature-v2", Boolean, "BOOL",
            "Accept SigV2, which older clients use for presigned URLs and which does not cover the whole request [default: true]"),
        row("console.listen", "console", Text, "HOST:PORT|off",
            "Address of the web console [default: the S3 address, with 100 added to its port]"),
        row("console.url", "console-url", Text, "URL",
            "URL at which browsers open the console, if they use a host name or a reverse proxy. It may have a path"),
        row("console.s3_url", "s3-url", Text, "URL",
            "S3 endpoint in share links, in the console's client settings and for Iceberg clients [default: the host of the request]"),
        row("timeouts.shutdown_delay_seconds", "shutdown-delay-seconds", Number, "SECONDS",
            "How long S3 is still served after a shutdown signal, if a load balancer polls readiness [default: 5]"),
    ]),
    ("Initial setup", &[
        row("root_access_key", "root-access-key", Secret, "KEY",
            "Access key of the root user [default: MINIO_ROOT_USER, or generated at the first start and written to credentials.json]"),
        row("root_access_key_file", "root-access-key-file", SecretFile, "FILE", "Read --root-access-key from this file"),
        row("root_secret_key", "root-secret-key", Secret, "SECRET",
            "Secret key of the root user [default: MINIO_ROOT_PASSWORD, or generated]"),
        row("root_secret_key_file", "root-secret-key-file", SecretFile, "FILE", "Read --root-secret-key from this file"),
        row("default_buckets", "default-buckets", List, "NAME,...", "Create these buckets at startup, unless they exist"),
        row("apply", "apply", Path, "FILE", "Apply this file at startup, like `cairn apply`"),
    ]),
    ("Migration from files", &[
        row("import.dirs", "import-dir", Kind::Paths, "DIR,...",
            "Directories in which an administrator may add targets of the kind files, and so read and prune them. Give every gateway the same [default: none]"),
        row("import.customer_keys", "customer-keys", Path, "FILE",
            "Keys for reading the SSE-C objects on MinIO's drives: one per line, as 32 bytes in Base64. The copies keep their keys"),
        row("import.reserve_percent", "import-reserve-percent", Number, "PERCENT",
            "The share of each drive that a copy from files leaves free. It pauses there [default: 10, and 2 while the source is being pruned]"),
    ]),
    ("Cluster", &[
        row("peers", "peers", List, "HOST:PORT,...",
            "Run as a node of the cluster with these peer addresses, such as `cairn-{0..5}:7000`. Give every node the same list, including itself [default: a standalone server]"),
        row("cluster_secret", "cluster-secret", Secret, "SECRET",
            "The secret that all nodes share: at least 32 characters, such as the output of `openssl rand -hex 32`, or a join token [default: the one in cluster.json]"),
        row("cluster_secret_file", "cluster-secret-file", SecretFile, "FILE", "Read --cluster-secret from this file"),
        row("peer_listen", "peer-listen", Text, "HOST:PORT",
            "Address on which to listen for other nodes [default: all interfaces, with the port of --advertise or --peers, or 7000]"),
        row("advertise", "advertise", Text, "HOST[:PORT]",
            "Address at which other nodes reach this one [default: --peer-listen, or the local address that routes to the peers]"),
        row("node_name", "node-name", Text, "NAME", "Name of this node in the status and in commands [default: the host name]"),
        row("zone", "zone", Text, "NAME", "Failure domain of this node, such as a rack or room. It is recorded when the node joins; `cairn zone set` changes it"),
        row("roles", "roles", List, "ROLE,...", "Any of gateway, storage, metadata and repair. A node with only storage holds no metadata [default: all]"),
        row("cluster_file", "cluster-file", Path, "FILE",
            "Where a cluster node keeps the cluster's id and secret [default: cluster.json in the state directory]"),
        row("node_tls.certificate", "node-cert", Path, "FILE",
            "Require TLS between nodes, with this certificate (PEM). Host names are not checked, so all nodes may share one"),
        row("node_tls.key", "node-key", Path, "FILE", "Private key of --node-cert (PEM)"),
        row("node_tls.authorities", "node-ca", Path, "FILE",
            "CA certificate that signs the certificates of all nodes (PEM). Use a CA dedicated to this cluster"),
        row("node_tls.allow_plaintext", "node-allow-plaintext", Boolean, "BOOL",
            "Also communicate with nodes that have no TLS. Set this only while a cluster changes to or from TLS [default: false]"),
        row("timeouts.session_seconds", "session-seconds", Number, "SECONDS",
            "How long a session and the repair lease outlive their process [default: 60]"),
    ]),
    ("Healing", &[
        row("auto_heal", "auto-heal", Boolean, "BOOL",
            "Declare failed drives lost after the grace period, and rebuild their data. In a cluster, give every node the same value [default: true]"),
        row("timeouts.grace_seconds", "grace-seconds", Number, "SECONDS",
            "How long a drive may fail, or its node be unreachable, before the drive is declared lost [default: 900]"),
        row("timeouts.reencode_degraded_seconds", "reencode-degraded-seconds", Number, "SECONDS",
            "How long there must be too few drives before data with no redundancy left is re-encoded [default: 3600]"),
        row("timeouts.reencode_all_seconds", "reencode-all-seconds", Number, "SECONDS",
            "The same delay for all other data, and for re-encoding data back to its profile after drives are added [default: 86400]"),
    ]),
    ("Encryption at rest", &[
        row("master_keys", "master-keys", Path, "FILE",
            "Master keys, one `NAME KEY` per line, the same on every node; must not be on a data drive. Without them or Vault, only SSE-C is available"),
        row("vault.address", "vault-address", Text, "URL", "Use the transit engine of this Vault or OpenBao server for master keys"),
        row("vault.mount", "vault-mount", Text, "PATH", "Path of the transit engine [default: transit]"),
        row("vault.namespace", "vault-namespace", Text, "NAME", "Vault namespace"),
        row("vault.default_key", "vault-default-key", Text, "NAME",
            "The key for requests that name none [default: the first key of --master-keys]"),
        row("vault.ca", "vault-ca", Path, "FILE", "CA certificates for verifying Vault (PEM) [default: the system's roots]"),
        row("vault.token", "vault-token", Secret, "TOKEN", "Vault token [default: VAULT_TOKEN]"),
        row("vault.token_file", "vault-token-file", Path, "FILE",
            "Read the token from this file before every request, so that Vault Agent can replace it"),
        row("vault.cache_seconds", "vault-cache-seconds", Number, "SECONDS", "How long a key from Vault is used [default: 60]"),
    ]),
    ("Monitoring", &[
        row("metrics", "metrics", Text, "HOST:PORT",
            "Address of the unauthenticated Prometheus and health endpoints [default: off]"),
        row("log.filter", "log", Text, "FILTER", "What to log to standard error, as `level,target=level` [default: warnings]"),
        row("log.format", "log-format", Text, "text|json", "Format of the log [default: text]"),
        row("access_log.path", "access-log", Path, "PATH|-",
            "Append one line of JSON for each request to this file, or with `-` to standard output [default: off]"),
        row("access_log.bucket_logging_seconds", "bucket-logging-seconds", Number, "SECONDS",
            "How long S3 server access logs are collected before they are delivered to their target bucket [default: 60]"),
        row("otlp.endpoint", "otlp-endpoint", Text, "URL",
            "Export traces over OTLP/HTTP to this collector, such as `http://localhost:4318` [default: off]"),
        row("otlp.sample_percent", "otlp-sample-percent", Number, "PERCENT",
            "Share of the requests that are traced, unless the traceparent header of a signed request decides [default: 100]"),
        row("otlp.headers", "otlp-headers", Secret, "NAME=VALUE,...", "Headers for the collector, such as an API key"),
        row("otlp.headers_file", "otlp-headers-file", SecretFile, "FILE", "Read --otlp-headers from this file"),
        row("otlp.ca", "otlp-ca", Path, "FILE", "CA certificates for verifying the collector (PEM) [default: the system's roots]"),
    ]),
];

/// A removed setting, which is parsed only to refuse it. Its help text serves as the error message.
pub const HTTP2: Setting = row(
    "http2",
    "http2",
    Boolean,
    "BOOL",
    "HTTP/2 is no longer supported: remove this setting. For clients that need HTTP/2, use a reverse proxy that connects to Cairn with HTTP/1.1",
);

pub fn all() -> impl Iterator<Item = &'static Setting> {
    SECTIONS.iter().flat_map(|(_, settings)| *settings).chain([&HTTP2])
}

pub fn find(key: &str) -> Option<&'static Setting> {
    all().find(|setting| setting.key == key)
}

/// The generated part of `docs/reference/configuration.md`.
pub fn reference() -> String {
    let mut page = String::new();
    for (heading, settings) in SECTIONS {
        page += &format!("\n## {heading}\n\n| Flag, variable and key | Meaning | Default |\n|---|---|---|\n");
        for setting @ Setting { key, flag, kind, value_name, help } in *settings {
            let usage = match kind {
                Kind::Drives => "DIR...".to_owned(),
                Kind::Boolean => format!("--{flag}={value_name}"),
                _ => format!("--{flag} {value_name}"),
            };
            let (help, default) = help.split_once(" [default: ").unwrap_or((help, ""));
            let (usage, default) = (usage.replace('|', r"\|"), default.trim_end_matches(']'));
            writeln!(page, "| `{usage}`<br>`{}`<br>`{key}` | {help}. | {default} |", setting.variable())
                .expect("writing to a string cannot fail");
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_is_current() {
        const MARKER: &str = "<!-- The rest is generated from node/src/config/settings.rs. -->\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (introduction, generated) = page.split_once(MARKER).unwrap();
        if std::env::var_os("CAIRN_GOLDEN").is_some_and(|mode| mode == "write") {
            return std::fs::write(path, format!("{introduction}{MARKER}{}", reference())).unwrap();
        }
        assert!(generated == reference(), "run `CAIRN_GOLDEN=write cargo verify reference_page_is_current`");
    }
}
