//! Which server is meant: one on this machine by its directory, or any by its address.

use std::path::PathBuf;

use cairn_node::config::state_dir::{RunningNode, StateFileError, nodes_path, read_nodes};

use crate::cli::AdminArgs;
use crate::client::trust::Trust;
use cairn_node::config::credentials::{Credentials, CredentialsError};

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

/// Why nobody can be asked.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The directory does not say where its server is.
    #[error(
        "no server runs that keeps its files in {0}, or it is still starting: start one (`cairn dev`, `cairn server`, `cairn node`), or name another --dir or an --endpoint"
    )]
    NotRunning(String),
    /// A file of the directory cannot be used.
    #[error(transparent)]
    File(#[from] StateFileError),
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
            for endpoint in cairn_node::config::peers_file::read(&args.dir.clone().unwrap_or_else(usual_directory)) {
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
