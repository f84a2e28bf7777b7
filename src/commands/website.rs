//! `cairn website`: publishes buckets as websites, and gives them host names.

use anyhow::Context as _;
use cairn_admin_api::api::website::describe_host;
use cairn_admin_api::api::website::{AddHostRequest, HostRequest};
use cairn_admin_api::{Empty, endpoints};
use cairn_apply::website::{self, Publication, WebsiteOptions};
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;

use super::bucket;
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text};

#[derive(Debug, Subcommand)]
pub enum WebsiteCommand {
    /// Make a bucket public, and serve it as a website
    ///
    /// Anyone can then download every object of the bucket. This does not allow listing it. Shows the plan and asks for
    /// confirmation. Run it again to change the pages or to add a host name.
    #[command(
        after_help = "Examples:\n  cairn website publish site --host www.example.org\n  cairn website publish site --error errors/missing.html --yes --json"
    )]
    Publish {
        /// Bucket name
        bucket: String,
        /// Serve the website at this host name; repeatable. Needs the action cairn:ManageWebsiteHosts
        #[arg(long, value_name = "NAME")]
        host: Vec<String>,
        /// The page that is shown for a folder [default: the current one, or index.html]
        #[arg(long, value_name = "FILE")]
        index: Option<String>,
        /// The page that is shown in place of a missing one [default: the current one, or 404.html]
        #[arg(long, value_name = "KEY")]
        error: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Stop serving a website, and make its bucket private
    ///
    /// The objects remain. So do the host names, which then respond with 404.
    #[command(after_help = "Example:\n  cairn website unpublish site")]
    Unpublish {
        /// Bucket name
        bucket: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List websites and their host names
    #[command(after_help = "Example:\n  cairn website ls --json")]
    Ls(ConnectionArgs),
    /// Give a host name to the website of a bucket, without publishing it
    ///
    /// Use this if the bucket's owner publishes it, and on a standby site. At that name, the server then serves only the website.
    #[command(after_help = "Example:\n  cairn website add-host site www.example.org")]
    AddHost {
        /// Bucket name
        bucket: String,
        /// Host name
        host: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove the host name of a website
    ///
    /// If the name still points to this server, it then leads to the S3 endpoint, like any unknown name. Remove it from DNS or from the
    /// proxy first.
    #[command(after_help = "Example:\n  cairn website rm-host www.example.org")]
    RmHost {
        /// Host name
        host: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: WebsiteCommand) -> anyhow::Result<()> {
    match command {
        WebsiteCommand::Publish { bucket, host, index, error, yes, connection } => {
            publish(&connection, &bucket, &WebsiteOptions { index, error, hosts: host }, yes).await
        }
        WebsiteCommand::Unpublish { bucket, yes, connection } => unpublish(&connection, &bucket, yes).await,
        WebsiteCommand::Ls(connection) => list(&connection).await,
        WebsiteCommand::AddHost { bucket, host, connection } => {
            let request = AddHostRequest { host, bucket, dry_run: false };
            let added = connection.client()?.call(endpoints::ADD_WEBSITE_HOST, &request).await?;
            let text = format!("The host name {} belongs to the website of bucket {}.\n", added.host, request.bucket);
            output::print(connection.json, &added, text)
        }
        WebsiteCommand::RmHost { host, connection } => {
            let removed = connection.client()?.call(endpoints::REMOVE_WEBSITE_HOST, &HostRequest { host }).await?;
            let text = format!(
                "Removed the host name {}. If it still points to this server, it now leads to the S3 endpoint.\n",
                removed.host
            );
            output::print(connection.json, &removed, text)
        }
    }
}

async fn publish(connection: &ConnectionArgs, name: &str, options: &WebsiteOptions, yes: bool) -> anyhow::Result<()> {
    let (client, bucket) = (connection.client()?, bucket::parse_name(name)?);
    let plan = async || {
        Publication::plan(&client, &bucket, options).await.with_context(|| format!("cannot publish bucket {bucket}"))
    };
    output::print_interim(connection.json, &render_plan(&plan().await?));
    output::confirm(yes, "Publish it?")?;
    // Plan again, so that a change of the bucket's policy during the question is not overwritten.
    let publication = plan().await?;
    publication
        .execute(&client)
        .await
        .with_context(|| format!("bucket {bucket} is not completely published; `cairn website ls` shows its state"))?;
    let mut text = Text::default();
    text.line(format!("Published bucket {bucket}."));
    for host in &publication.added_hosts {
        text.line(format!("It is served at {host} once that name points to this server, or to its proxy."));
    }
    if let Some(port) = client.targets().first().and_then(|target| local_port(&target.endpoint)) {
        text.line(format!("On this machine, open http://{bucket}.s3-website.localhost:{port}/"));
    }
    output::print(connection.json, &publication, text.into())
}

/// The port of an endpoint on this machine that has no TLS.
fn local_port(endpoint: &str) -> Option<&str> {
    let (origin, port) = endpoint.trim_end_matches('/').rsplit_once(':')?;
    matches!(origin, "http://127.0.0.1" | "http://localhost").then_some(port)
}

fn render_plan(Publication { bucket, index, error, added_hosts, warnings, .. }: &Publication) -> String {
    let mut text = Text::default();
    text.line(format!(
        "Bucket {bucket} becomes PUBLIC: anyone who can reach this server can download every object in it,"
    ));
    text.line("including later uploads. This command does not allow listing the bucket.");
    for warning in warnings {
        text.line(format!("Warning: {warning}"));
    }
    text.line("");
    text.field("Index", index);
    text.field("Not found", error);
    for host in added_hosts {
        text.field("Add host", host);
    }
    text.line("");
    text.into()
}

async fn unpublish(connection: &ConnectionArgs, name: &str, yes: bool) -> anyhow::Result<()> {
    let (client, bucket) = (connection.client()?, bucket::parse_name(name)?);
    let question =
        format!("Remove the website configuration and the public access of bucket {bucket}? Links to it stop working.");
    output::confirm(yes, &question)?;
    let is_public = website::unpublish(&client, &bucket).await;
    let is_public = is_public.with_context(|| format!("cannot unpublish bucket {bucket}"))?;
    let state = match is_public {
        true => "It is still PUBLIC, because of its ACL or another statement of its policy.",
        false => "It is private. An object with a public ACL of its own can still be downloaded.",
    };
    let text = format!("Bucket {bucket} is not served as a website. {state}\n");
    output::print(connection.json, &json!({"bucket": bucket.as_str(), "public": is_public}), text)
}

/// A bucket that has a website configuration or a host name.
#[derive(Debug, Serialize)]
struct Listed {
    /// `None` for a host name whose bucket has been deleted.
    bucket: Option<String>,
    website: bool,
    public: bool,
    hosts: Vec<String>,
    /// Those of `hosts` that now lead to the S3 endpoint or the console.
    unserved_hosts: Vec<String>,
}

async fn list(connection: &ConnectionArgs) -> anyhow::Result<()> {
    let mut listed = Vec::new();
    for bucket in bucket::list(connection).await? {
        if bucket.website || !bucket.hosts.is_empty() {
            let (website, public) = (bucket.website, bucket.public);
            listed.push(Listed {
                bucket: Some(bucket.name),
                website,
                public,
                hosts: bucket.hosts,
                unserved_hosts: bucket.unserved_hosts,
            });
        }
    }
    for assigned in connection.client()?.call(endpoints::LIST_WEBSITE_HOSTS, &Empty {}).await? {
        if assigned.bucket.is_none() {
            listed.push(Listed {
                bucket: None,
                website: false,
                public: false,
                hosts: vec![assigned.host],
                unserved_hosts: Vec::new(),
            });
        }
    }
    let mut table = Table::new(&["BUCKET", "WEBSITE", "ACCESS", "HOST NAMES"]);
    for site in &listed {
        let hosts = Vec::from_iter(site.hosts.iter().map(|host| describe_host(host, &site.unserved_hosts)));
        let hosts = if hosts.is_empty() { "-".to_owned() } else { hosts.join(", ") };
        let website = if site.website { "on" } else { "off" };
        let access = if site.public { "PUBLIC" } else { "private" };
        match &site.bucket {
            Some(bucket) => table.row(&[bucket, website, access, &hosts]),
            None => table.row(&["(deleted)", website, "-", &hosts]),
        };
    }
    output::print(connection.json, &listed, table.render_or("there are no websites"))
}
