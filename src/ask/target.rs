//! Which server is meant: one on this machine by its directory, or any by its address.

use std::io;
use std::path::{Path, PathBuf};

use cairn_journal::files::is_full;
use serde::{Deserialize, Serialize};

use crate::ask::trust::Trust;
use crate::cli::AdminArgs;
use crate::credentials::{Credentials, CredentialsError};

/// A server and the key to ask it with.
#[derive(Debug, Clone)]
pub struct Target {
    /// Its address.
    pub endpoint: String,
    /// The root key.
    pub credentials: Credentials,
    /// Whom it is believed to be, where it speaks TLS.
    pub trust: Trust,
}

/// One process of a server, as its directory names it in `nodes.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    /// Its id.
    pub id: String,
    /// The process.
    pub pid: u32,
    /// Where it serves S3.
    pub s3: String,
    /// The certificate that it serves it with, where it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<PathBuf>,
}

/// Why nobody can be asked.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The directory does not say where its server is.
    #[error(
        "no server runs that keeps its files in {0}, or it is still starting: start one (`cairn dev`, `cairn server`, `cairn node`), or name another --dir or an --endpoint"
    )]
    NotRunning(String),
    /// A file of the directory cannot be used.
    #[error("{path}: {what}")]
    File {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The key cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// An address without a key.
    #[error("set CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY (or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY)")]
    NoKey,
}

impl Target {
    /// The targets that the flags name and, for a directory, the other nodes of its cluster after them.
    pub fn find(args: &AdminArgs) -> Result<Vec<Self>, TargetError> {
        let mut targets = Self::local(args)?;
        if let (Some(local), None) = (targets.first().cloned(), &args.endpoint) {
            for endpoint in super::peers::read(&args.dir.clone().unwrap_or_else(usual_directory)) {
                if targets.iter().all(|target| target.endpoint != endpoint) {
                    targets.push(Self { endpoint, ..local.clone() });
                }
            }
        }
        Ok(targets)
    }

    /// Finds out what the flags mean: one address, or every process of a directory, of which any may answer.
    pub fn local(args: &AdminArgs) -> Result<Vec<Self>, TargetError> {
        if let Some(endpoint) = &args.endpoint {
            let credentials = from_environment()?.ok_or(TargetError::NoKey)?;
            let trust = args.ca.clone().map_or(Trust::System, Trust::Authorities);
            return Ok(vec![Self { endpoint: endpoint.clone(), credentials, trust }]);
        }
        let dir = args.dir.clone().unwrap_or_else(usual_directory);
        let not_running = || TargetError::NotRunning(dir.display().to_string());
        let nodes = read_nodes(&dir)?;
        if nodes.is_empty() {
            return Err(not_running());
        }
        let credentials = match Credentials::read(&dir)? {
            Some(credentials) => credentials,
            None => from_environment()?.ok_or_else(not_running)?,
        };
        let serving = nodes.into_iter().filter(|node| !node.s3.is_empty());
        let trust = |certificate: Option<PathBuf>| match (&args.ca, certificate) {
            (Some(authorities), _) => Trust::Authorities(authorities.clone()),
            (None, Some(certificate)) => Trust::Exactly(certificate),
            (None, None) => Trust::System,
        };
        let target = |node: RunningNode| Self {
            endpoint: node.s3,
            credentials: credentials.clone(),
            trust: trust(node.certificate),
        };
        Ok(serving.map(target).collect())
    }
}

/// The directory that is meant where none is named: that of `cairn dev` here, else that of a node or a server of this machine.
pub fn usual_directory() -> PathBuf {
    if let Some(dir) = std::env::var_os("CAIRN_DIR").filter(|dir| !dir.is_empty()) {
        return dir.into();
    }
    let usual = ["./cairn-data", "/etc/cairn", "/var/lib/cairn"].map(PathBuf::from);
    usual.iter().find(|dir| nodes_path(dir).exists()).unwrap_or(&usual[0]).clone()
}

fn from_environment() -> Result<Option<Credentials>, CredentialsError> {
    if let Some(credentials) = Credentials::from_environment()? {
        return Ok(Some(credentials));
    }
    let set = |name| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
    let aws = set("AWS_ACCESS_KEY_ID").zip(set("AWS_SECRET_ACCESS_KEY"));
    Ok(aws.map(|(access_key, secret_key)| Credentials { access_key, secret_key }))
}

/// Where a server's directory names its processes.
pub fn nodes_path(dir: &Path) -> PathBuf {
    dir.join("nodes.json")
}

/// Which processes serve a directory; none where nothing says so.
pub fn read_nodes(dir: &Path) -> Result<Vec<RunningNode>, TargetError> {
    let path = nodes_path(dir);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(TargetError::File { path, what: error.to_string() }),
    };
    serde_json::from_slice(&text).map_err(|error| TargetError::File { path, what: error.to_string() })
}

/// Writes down that a node runs, in the place of what was known of it, and the key to ask it with. Nodes that start at once take
/// turns.
pub fn tell_node(dir: &Path, node: RunningNode, key: &Credentials) -> io::Result<()> {
    let lock = std::fs::OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(".nodes.lock"))?;
    lock.lock()?;
    let mut nodes = read_nodes(dir).map_err(io::Error::other)?;
    // Whoever served at its address before serves no more: a node that lost its drives comes back under another id.
    nodes.retain(|known| known.id != node.id && (known.s3 != node.s3 || node.s3.is_empty()));
    nodes.push(node);
    nodes.sort_by(|a, b| (a.s3.len(), &a.s3).cmp(&(b.s3.len(), &b.s3)));
    write_nodes(dir, &nodes)?;
    // One that cannot be read is written anew: the log has the truth.
    if Credentials::read(dir).ok().flatten().as_ref() == Some(key) {
        return Ok(());
    }
    key.write(dir).map_err(io::Error::other)
}

/// Writes down which processes serve a directory; whole or not at all.
pub fn write_nodes(dir: &Path, nodes: &[RunningNode]) -> io::Result<()> {
    let beside = spare_nodes_path(dir);
    let mut text = serde_json::to_vec_pretty(nodes)?;
    text.push(b'\n');
    // Not truncated first: on a full disk, the block that a file already has is the only one that it can get.
    let overwrite = |path: &Path, create: bool| {
        let file = std::fs::OpenOptions::new().write(true).create(create).truncate(false).open(path)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &text, 0)?;
        file.set_len(text.len() as u64)
    };
    match overwrite(&beside, true) {
        Err(error) if is_full(&error) => overwrite(&nodes_path(dir), false).or(Err(error)),
        written => written.and_then(|()| std::fs::rename(&beside, nodes_path(dir))),
    }
}

/// Where `nodes.json` is written before it is renamed. A server that stops moves it back there, to keep its block.
pub fn spare_nodes_path(dir: &Path) -> PathBuf {
    dir.join(".nodes.json.new")
}

/// A server starts even if its state directory is full and its address cannot be recorded there.
pub fn unless_full(dir: &Path, recorded: io::Result<()>) -> io::Result<()> {
    match recorded {
        Err(error) if is_full(&error) => {
            tracing::warn!(path = %nodes_path(dir).display(), "disk full: the address is not recorded; commands need --endpoint");
            Ok(())
        }
        recorded => recorded,
    }
}
