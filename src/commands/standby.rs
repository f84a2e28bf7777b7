//! `cairn standby`: a second site that follows this one, and takes over.

use std::fmt::Write as _;
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cairn_admin_api::api::standby::{
    AllowRequest, FollowRequest, PairingResult, PromoteRequest, RemoveStandbyRequest, RolledBackSite, StandbySettings,
    StandbyStatus,
};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::duration::elapsed;
use cairn_admin_api::format::standby::{advice, old_permissions, remedy, summary};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_loadgen::quantity::parse_duration;
use cairn_node::config::credentials::Credentials;
use clap::{Args, Subcommand};

use super::pasteable::with_connection;
use crate::connection::ConnectionArgs;
use crate::output::{self, Text, confirm};

const TOKEN_BYTES_MAX: u64 = 16 << 10;
const SITE_KEY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub enum StandbyCommand {
    /// At the primary: print the token with which another site becomes its standby
    #[command(after_help = "Example:\n  cairn standby allow https://b.example.org --own-url https://a.example.org")]
    Allow {
        /// The S3 endpoint of the standby
        url: String,
        /// The S3 endpoint of this site, as the standby and its clients reach it [default: the one that this command uses]
        #[arg(long, value_name = "URL")]
        own_url: Option<String>,
        #[command(flatten)]
        site: SiteArgs,
    },
    /// Make this site the standby: an empty site with a token, or a fenced site without one
    ///
    /// A fenced site first lists the buckets with writes that the primary never received, and keeps each in a snapshot. Its users and
    /// settings are replaced, so the command exports them to a file in the current directory.
    #[command(after_help = "Examples:\n  cairn standby follow - --keep 7d\n  cairn standby follow")]
    Follow {
        /// The token from `cairn standby allow`, or - to read it from standard input, which keeps it out of the shell's history
        token: Option<String>,
        /// The S3 endpoint of the primary [default: the one in the token]
        #[arg(long, requires = "token")]
        url: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        site: SiteArgs,
    },
    /// At the standby: make this site the primary
    ///
    /// The primary stops its writes, sends its last changes and becomes the standby. That takes a few seconds.
    #[command(after_help = "Examples:\n  cairn standby promote\n  cairn standby promote --force")]
    Promote {
        /// The primary is lost: continue without it, and without the changes that it has not sent
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the role of this site, the lag of the standby, and unsent writes
    #[command(after_help = "Example:\n  cairn standby status")]
    Status(ConnectionArgs),
    /// Change the address of the other site, this one's site key, or how long it keeps what it replaces
    #[command(after_help = "Examples:\n  cairn standby set --keep 1d\n  cairn standby set --url https://c.example.org")]
    Set {
        /// Revoke the site key. Each node writes the new one to site-key.json in its state directory
        #[arg(long)]
        new_site_key: bool,
        /// The S3 endpoint of the other site
        #[arg(long)]
        url: Option<String>,
        #[command(flatten)]
        site: SiteArgs,
    },
    /// At the primary: end the pairing
    ///
    /// The other site keeps its data. To follow again, it must start empty.
    #[command(after_help = "Examples:\n  cairn standby rm\n  cairn standby rm --force")]
    Rm {
        /// First make this site the primary, as `promote --force` does. Use it if an intruder controls the other site
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, Args)]
pub struct SiteArgs {
    /// How long this site, as the standby, keeps what the primary overwrites or deletes [default: unchanged, at first 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    /// CA certificates (PEM) for verifying the other site [default: the system's roots]
    #[arg(long, value_name = "FILE")]
    target_ca: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl SiteArgs {
    fn settings(&self, url: Option<String>) -> anyhow::Result<StandbySettings> {
        let read =
            |path: &PathBuf| std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
        Ok(StandbySettings {
            url,
            ca_pem: self.target_ca.as_ref().map(read).transpose()?,
            keep_seconds: self.keep.map(|keep| keep.as_secs()),
            new_site_key: false,
        })
    }
}

pub async fn run(command: StandbyCommand) -> anyhow::Result<()> {
    let (status, connection) = match command {
        StandbyCommand::Allow { url, own_url, site } => return allow(url, own_url, site).await,
        StandbyCommand::Follow { token, url, yes, site } => return follow(token, url, yes, site).await,
        StandbyCommand::Status(connection) => {
            (connection.client()?.call(endpoints::GET_STANDBY, &Empty {}).await?, connection)
        }
        StandbyCommand::Set { url, new_site_key, site } => {
            let (client, settings) =
                (site.connection.client()?, StandbySettings { new_site_key, ..site.settings(url)? });
            let status = client.call(endpoints::SET_STANDBY, &settings).await?;
            if new_site_key {
                wait_for_site_key(&site.connection, |id| id != client.targets()[0].access_key).await;
            }
            (status, site.connection)
        }
        StandbyCommand::Promote { force, yes, connection } => {
            let client = connection.client()?;
            if force {
                confirm_forced_promotion(&client, yes).await?;
            }
            (client.call(endpoints::PROMOTE_STANDBY, &PromoteRequest { force }).await?, connection)
        }
        StandbyCommand::Rm { force, yes, connection } => {
            let client = connection.client()?;
            if force {
                confirm_forced_promotion(&client, yes).await?;
            }
            confirm(yes, "End the pairing? The other site can follow again only if it starts empty.")?;
            (client.call(endpoints::REMOVE_STANDBY, &RemoveStandbyRequest { force }).await?, connection)
        }
    };
    output::print(connection.json, &status, with_connection(&render(&status)))
}

async fn confirm_forced_promotion(client: &Client, yes: bool) -> anyhow::Result<()> {
    let status = client.call(endpoints::GET_STANDBY, &Empty {}).await?;
    eprintln!("Before the promotion:\n{}", render(&status));
    if status.permissions_age_seconds > 0 {
        eprintln!("Note that {}. Repeat those revocations here.", old_permissions(&status));
    }
    eprintln!(
        "Lifecycle rules will delete nothing until you have checked them and run `cairn jobs resume expiration`."
    );
    Ok(confirm(yes, "Become the primary without the changes that this site has not received?")?)
}

/// Waits until the local server has written its new site key to the state directory, where the next command looks for it.
async fn wait_for_site_key(connection: &ConnectionArgs, is_new: impl Fn(&str) -> bool) {
    let path = Credentials::site_path_in(&connection.directory());
    let is_saved = || Credentials::read_file(path.clone()).ok().flatten().is_some_and(|key| is_new(&key.access_key));
    let deadline = Instant::now() + SITE_KEY_TIMEOUT;
    while connection.endpoint.is_none() && !is_saved() {
        if Instant::now() > deadline {
            return output::notice(format!("{} does not have the site key yet, or cannot be read", path.display()));
        }
        tokio::time::sleep(SITE_KEY_TIMEOUT / 100).await;
    }
}

fn render(status: &StandbyStatus) -> String {
    let mut text = Text::default();
    text.field("Role", summary(status));
    text.field(
        "Keeps",
        format!("what the other site has overwritten or deleted, for {}", elapsed(status.keep_seconds)),
    );
    if !status.incomplete.is_empty() {
        text.field("Incomplete", format!("{} (the first copy has not finished)", status.incomplete.join(", ")));
    }
    text.list(advice(status));
    text.list(remedy(status));
    text.into()
}

fn describe(result: &PairingResult) -> anyhow::Result<String> {
    let mut text = String::new();
    if !result.site_secret_key.is_empty() {
        writeln!(
            text,
            "\nWhile this site is a standby, only its site key can administer it. Commands on the server find that key themselves."
        )?;
        writeln!(text, "  Access key: {}\n  Secret key: {}", result.site_access_key, result.site_secret_key)?;
    }
    if !result.missing_master_keys.is_empty() {
        writeln!(
            text,
            "\nThis site lacks the primary's master keys: {}.",
            output::escape(&result.missing_master_keys.join(", "))
        )?;
        writeln!(
            text,
            "It cannot copy a bucket that has objects with SSE-S3 or SSE-KMS until you add them to its key file and run `cairn kms reload`."
        )?;
    }
    if !result.unshared_master_keys.is_empty() {
        let names = output::escape(&result.unshared_master_keys.join(", ")).to_string();
        writeln!(
            text,
            "\nThe primary lacks this site's master keys: {names}. Add them to its key file before a switch."
        )?;
    }
    Ok(text)
}

async fn allow(url: String, own_url: Option<String>, site: SiteArgs) -> anyhow::Result<()> {
    let client = site.connection.client()?;
    let StandbySettings { ca_pem, keep_seconds, .. } = site.settings(None)?;
    let own_url = own_url.unwrap_or_else(|| client.targets()[0].endpoint.clone());
    anyhow::ensure!(url != own_url, "{url} is this site; give the URL of the standby");
    let mut text = format!(
        "Within an hour, run `cairn standby follow -` at {url}, which will connect to {own_url}.\n\
         Paste this token when it asks. Until it is used, the token gives access to all data.\n"
    );
    let result = client.call(endpoints::ALLOW_STANDBY, &AllowRequest { url, own_url, ca_pem, keep_seconds }).await?;
    wait_for_site_key(&site.connection, |id| id == result.site_access_key).await;
    write!(text, "\n  {}\n{}", result.token.as_deref().unwrap_or_default(), describe(&result)?)?;
    output::print(site.connection.json, &result, text)
}

fn read_token() -> anyhow::Result<String> {
    if std::io::stdin().is_terminal() {
        eprint!("Token: ");
    }
    let mut line = String::new();
    std::io::stdin().lock().take(TOKEN_BYTES_MAX).read_line(&mut line).context("cannot read the token")?;
    Ok(line)
}

async fn follow(token: Option<String>, url: Option<String>, yes: bool, site: SiteArgs) -> anyhow::Result<()> {
    let client = site.connection.client()?;
    let StandbySettings { url, ca_pem, keep_seconds, .. } = site.settings(url)?;
    let token = if token.as_deref() == Some("-") { Some(read_token()?) } else { token };
    let request = FollowRequest { token, url, ca_pem, keep_seconds, dry_run: false };
    if request.token.is_none() {
        let plan = client.call(endpoints::FOLLOW_PRIMARY, &FollowRequest { dry_run: true, ..request.clone() }).await?;
        for (bucket, keys) in &plan.unsent {
            eprintln!("Bucket {bucket} may have unsent changes. A snapshot will keep them.");
            keys.iter().for_each(|key| eprintln!("  {}", output::escape(key)));
            if keys.is_empty() {
                eprintln!(
                    "  The changed keys are not known. Compare the listings of the snapshot and the bucket afterwards."
                );
            } else if plan.partly_listed.contains(bucket) {
                eprintln!("  Keys that are not listed here may have changed too.");
            }
        }
        let status = client.call(endpoints::GET_STANDBY, &Empty {}).await?;
        if status.rolled_back == Some(RolledBackSite::Other) {
            eprintln!("WARNING: {}. {}", summary(&status), remedy(&status).unwrap_or_default());
        }
        eprintln!(
            "Unsent changes to users, keys and settings are discarded. Repeat them at the primary, especially revocations."
        );
        confirm(yes, "Replace the objects, users and settings of this site with those of the primary?")?;
        let path = format!("cairn-settings-{}.toml", SystemClock::start().wall().as_millis() / 1000);
        let settings = cairn_apply::export(&client).await?;
        std::fs::write(&path, settings)
            .with_context(|| format!("cannot save the settings in {path}; use another working directory"))?;
        eprintln!(
            "The previous users and settings are saved. To compare them, run `cairn apply {path} --dry-run` at the primary."
        );
    }
    let result = client.call(endpoints::FOLLOW_PRIMARY, &request).await?;
    if request.token.is_some() {
        wait_for_site_key(&site.connection, |id| id == result.site_access_key).await;
    }
    let text =
        format!("This site is now the standby. `cairn standby status` shows its progress.\n{}", describe(&result)?);
    output::print(site.connection.json, &result, text)
}
