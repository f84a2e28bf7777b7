//! Finds the endpoints and credentials for a command, from `--endpoint` or from the directory of a local server.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cairn_admin_api::client::{Client, ClientError, Target, Trust};
use cairn_admin_api::format::shell::quote;
use cairn_admin_api::{Empty, ErrorCode, endpoints};
use cairn_core::clock::SystemClock;
use cairn_node::config::credentials::{Credentials, CredentialsError};
use cairn_node::config::host::is_image;
use cairn_node::config::node::DEFAULT_STATE_DIR;
use cairn_node::config::sources::Settings;
use cairn_node::config::state_dir::{CLUSTER_FILE, NODE_FILE, RunningNode, StateFileError, read_nodes};
use cairn_node::config::{peers_file, takeover};
use cairn_node::drives::user_state;
use clap::Args;
use serde::Serialize;

/// The default directory for a node's configuration files.
pub const NODE_DIR_DEFAULT: &str = "/etc/cairn";

#[derive(Debug, Args)]
pub struct ConnectionArgs {
    /// State directory of a server on this machine, from which the endpoint and credentials are read
    /// [default: CAIRN_DIR, CAIRN_STATE, or the first of ./cairn-data, /etc/cairn, /var/lib/cairn and the user's own with a running server]
    #[arg(long, value_name = "DIR", conflicts_with = "endpoint")]
    pub dir: Option<PathBuf>,
    /// Server URL. Credentials are read from CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY, or from AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN [default: AWS_ENDPOINT_URL, or the server on this machine]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// CA certificates (PEM) for verifying the server [default: the system's roots, or the certificate of a local server]
    #[arg(long, value_name = "FILE", env = "CAIRN_CA")]
    pub ca: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error(
        "no server is running in {0}, or it is still starting or waiting for its peers (see its output): start one with `cairn dev` or `cairn server`, or use --dir or --endpoint"
    )]
    NotRunning(String),
    #[error("several servers are running: choose one with {}", .0.join(" or "))]
    Several(Vec<String>),
    #[error("the node in {dir} is storage-only, or has no gateway for another reason: {advice}")]
    NoGateway { dir: String, advice: String },
    #[error(transparent)]
    File(#[from] StateFileError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error(
        "no credentials: set CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY (or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY)"
    )]
    NoCredentials,
}

const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl ConnectionArgs {
    pub fn client(&self) -> Result<Client, DiscoveryError> {
        let targets = self.targets()?;
        let exported =
            std::env::var("AWS_ACCESS_KEY_ID").ok().filter(|_| self.dir.is_none() && self.endpoint.is_none());
        if exported
            .zip(self.local_targets()?.first())
            .is_some_and(|(key, target)| !key.is_empty() && key != target.access_key)
        {
            crate::output::notice(
                "using the local server's root key; to use AWS_ACCESS_KEY_ID instead, add --endpoint URL",
            );
        }
        Ok(Client::new(targets, SystemClock::start()))
    }

    /// The endpoints to try, in order: [`Self::local_targets`] and then, without `--endpoint`, the cluster's other nodes. Without
    /// `--endpoint` they also use the site key, if the state directory has one.
    pub fn targets(&self) -> Result<Vec<Target>, DiscoveryError> {
        let mut targets = self.local_targets()?;
        // If the site key's file is unreadable, keep the operator's own credentials.
        if self.endpoint.is_none()
            && let Ok(Some(key)) = Credentials::read_file(Credentials::site_path_in(&self.directory()))
        {
            for target in &mut targets {
                (target.access_key, target.secret_key, target.session_token) =
                    (key.access_key.clone(), key.secret_key.clone(), None);
            }
        }
        if let (Some(local), None) = (targets.first().cloned(), &self.endpoint) {
            for endpoint in peers_file::read(&self.directory()) {
                if targets.iter().all(|target| target.endpoint != endpoint) {
                    targets.push(Target { endpoint, ..local.clone() });
                }
            }
        }
        Ok(targets)
    }

    /// The `--endpoint`, or else every process that serves S3 from the directory.
    pub fn local_targets(&self) -> Result<Vec<Target>, DiscoveryError> {
        let target = |endpoint, (credentials, session_token): &SigningKey, certificate: Option<PathBuf>| Target {
            endpoint,
            access_key: credentials.access_key.clone(),
            secret_key: credentials.secret_key.clone(),
            session_token: session_token.clone(),
            trust: self.ca.clone().map(Trust::Authorities).or(certificate.map(Trust::Pinned)).unwrap_or(Trust::System),
        };
        if let Some(endpoint) = &self.endpoint {
            let credentials = environment_credentials()?.ok_or(DiscoveryError::NoCredentials)?;
            return Ok(vec![target(endpoint.clone(), &credentials, None)]);
        }
        let dir = self.directory();
        let not_running = || DiscoveryError::NotRunning(dir.display().to_string());
        let nodes = read_nodes(&dir)?;
        if nodes.is_empty() {
            let choices: Vec<String> =
                user_state::running().iter().map(|dir| format!("--dir {}", quote(&dir.to_string_lossy()))).collect();
            let is_ambiguous = named_directory(self.dir.clone()).is_none() && choices.len() > 1;
            return Err(if is_ambiguous { DiscoveryError::Several(choices) } else { not_running() });
        }
        if nodes.iter().all(|node| node.s3.is_empty()) {
            let advice = peers_file::advice(&peers_file::read(&dir));
            return Err(DiscoveryError::NoGateway { dir: dir.display().to_string(), advice });
        }
        let credentials = match Credentials::read(&dir) {
            Ok(Some(credentials)) => (credentials, None),
            Ok(None) => environment_credentials()?.ok_or_else(not_running)?,
            // The user may not be allowed to read the root key's file, but may have another key in the environment.
            Err(error) => environment_credentials()?.ok_or(error)?,
        };
        let serving = nodes.into_iter().filter(|node| !node.s3.is_empty());
        Ok(serving.map(|RunningNode { s3, certificate, .. }| target(s3, &credentials, certificate)).collect())
    }

    /// In the container image, waits for the server to start, because `docker run --detach` returns before that.
    pub fn wait_for_container(&self) {
        let deadline = Instant::now() + START_TIMEOUT;
        while is_image()
            && matches!(self.local_targets(), Err(DiscoveryError::NotRunning(_)))
            && Instant::now() < deadline
        {
            std::thread::sleep(START_POLL_INTERVAL);
        }
    }

    /// `--dir`, or its default.
    pub fn directory(&self) -> PathBuf {
        state_directory(self.dir.clone())
    }
}

/// Repeats `call` while the server responds that it is restarting. Once the server has stopped accepting connections, the next
/// attempt waits until the restart is complete.
pub async fn across_restart<T, F>(call: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    const RETRIES: u32 = 10;
    const DELAY: Duration = Duration::from_millis(500);
    for _ in 0..RETRIES {
        match call().await {
            Err(ClientError::Api(error)) if error.code == ErrorCode::Restarting => tokio::time::sleep(DELAY).await,
            result => return result,
        }
    }
    call().await
}

/// The state directory to use: the one that `given` or a variable selects, or else that of the server on this machine.
pub fn state_directory(given: Option<PathBuf>) -> PathBuf {
    if let Some(dir) = named_directory(given) {
        // The directory may be a drive of one of this user's servers. If so, use that server's state directory.
        let is_state = dir.join(CLUSTER_FILE).exists();
        let of_drive = if is_state { None } else { user_state::find(std::slice::from_ref(&dir)).ok().flatten() };
        return of_drive.or_else(|| takeover::find_state(&dir)).unwrap_or(dir);
    }
    let defaults = ["./cairn-data", NODE_DIR_DEFAULT, DEFAULT_STATE_DIR].map(PathBuf::from);
    let with = |file: &str| defaults.iter().find(|dir| dir.join(file).exists()).cloned();
    let only_running = || <[PathBuf; 1]>::try_from(user_state::running()).ok().map(|[dir]| dir);
    let found = with("nodes.json").or_else(only_running).or_else(|| with(NODE_FILE)).or_else(|| with(CLUSTER_FILE));
    let only_stopped = || <[PathBuf; 1]>::try_from(user_state::list().ok()?).ok().map(|[dir]| dir);
    found.or_else(only_stopped).unwrap_or_else(|| defaults[0].clone())
}

/// The directory that a flag or a variable selects.
pub fn named_directory(given: Option<PathBuf>) -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    // Ignore an unusable configuration file here, because the default directory may still be right.
    let configured = || Some(Settings::from_file(&variable("CAIRN_CONFIG")?).resolve().ok()?.state);
    given.or_else(|| variable("CAIRN_DIR")).or_else(|| variable("CAIRN_STATE")).or_else(configured)
}

#[derive(Debug, Serialize)]
pub struct ConsoleLink {
    pub url: String,
    pub expires: String,
}

/// A one-time link that logs in to the console of the `target` server, with the credentials in `target`.
pub async fn console_link(target: Target) -> anyhow::Result<ConsoleLink> {
    let endpoint = target.endpoint.clone();
    let link = Client::new(vec![target], SystemClock::start()).call(endpoints::CREATE_LOGIN_LINK, &Empty {}).await?;
    let url = link.resolve(&endpoint).with_context(|| format!("{endpoint} did not return the console's address"))?;
    Ok(ConsoleLink { url, expires: link.expires })
}

/// A key, and its session token if it is temporary.
type SigningKey = (Credentials, Option<String>);

fn environment_credentials() -> Result<Option<SigningKey>, CredentialsError> {
    if let Some(credentials) = Credentials::from_environment()? {
        return Ok(Some((credentials, None)));
    }
    let variable = |name| std::env::var(name).ok().filter(|value: &String| !value.is_empty());
    let aws = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"));
    Ok(aws.map(|(access_key, secret_key)| (Credentials { access_key, secret_key }, variable("AWS_SESSION_TOKEN"))))
}
