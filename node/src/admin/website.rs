//! Assigns host names to websites (ADR 0152).

use cairn_admin_api::Empty;
use cairn_admin_api::api::website::{AddHostRequest, HostRequest, WebsiteHost};
use cairn_gateway::host::{self, Hosts};
use cairn_metadata::{Client, View};
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::rows::website::{WebsiteHostRow, is_host_name};
use cairn_state_machine::{Operation, Row};
use http::request::Parts;

use super::bucket;
use crate::api_error::{Result, commit, conflict, invalid, not_found};

pub(super) async fn list(client: Client, Empty {}: Empty) -> Result<Vec<WebsiteHost>> {
    let view = client.read().await?;
    WebsiteHostRow::all(&view)?.into_iter().map(|(host, row)| describe(&view, host, row)).collect()
}

pub(super) async fn add((client, hosts): (Client, Hosts), head: Parts, request: AddHostRequest) -> Result<WebsiteHost> {
    let name = parse(&request.host)?;
    let view = client.read().await?;
    if ClusterRow::version(&view)? < RELEASE_0_4_VERSION {
        return Err(conflict("host names for websites are available after `cairn upgrade finalize`"));
    }
    let (id, row) = bucket::find(&view, &request.bucket)?;
    let current = WebsiteHostRow::get(&view, &name)?;
    // The request can be repeated for a name that is being served, even if --domains has changed since its assignment.
    let is_served = current.as_ref().is_some_and(|current| current.bucket == id) && !hosts.is_own_name(&name);
    if !is_served {
        check_not_reserved(&view, &hosts, &head, &name)?;
    }
    if let Some(current) = current.filter(|current| current.bucket != id)
        && let Some(other) = BucketRow::get(&view, &current.bucket)?
    {
        return Err(conflict(format_args!(
            "{name} belongs to the website of bucket {}. To move it, first run `cairn website rm-host {name}`",
            other.name
        )));
    }
    if !request.dry_run {
        commit(&client, vec![Operation::AddWebsiteHost(name.clone(), id)]).await?;
    }
    Ok(WebsiteHost { host: name, bucket: Some(row.name.to_string()) })
}

pub(super) async fn remove(client: Client, request: HostRequest) -> Result<WebsiteHost> {
    let name = parse(&request.host)?;
    let view = client.read().await?;
    let row = WebsiteHostRow::get(&view, &name)?;
    let row = row.ok_or_else(|| not_found(format_args!("no website has the host name {name}")))?;
    let removed = describe(&view, name.clone(), row)?;
    commit(&client, vec![Operation::RemoveWebsiteHost(name)]).await?;
    Ok(removed)
}

fn parse(text: &str) -> Result<String> {
    let name = text.trim_end_matches('.').to_ascii_lowercase();
    if !is_host_name(&name) {
        return Err(invalid(format_args!(
            "{text:?} is not a host name such as www.example.org. It must have a dot, and no scheme, port, path or wildcard. Give \
             an international name in its ASCII form (xn--...)"
        )));
    }
    Ok(name)
}

/// Fails if the name is known to lead to the S3 endpoint or the console.
fn check_not_reserved(view: &View, hosts: &Hosts, head: &Parts, name: &str) -> Result<()> {
    match hosts.domain_of(name) {
        Some("localhost") => {
            return Err(conflict(
                "the names below localhost belong to the S3 endpoint. On this machine, every website is already served at \
                 BUCKET.s3-website.localhost",
            ));
        }
        Some(domain) => {
            return Err(conflict(format_args!(
                "{name} belongs to the S3 endpoint, because --domains lists {domain}, and each name below it stands for a bucket. \
                 Give S3 a domain of its own, such as s3.{domain}"
            )));
        }
        None => {}
    }
    let is_same = |other: &str| host::canonical_name(other) == name;
    let is_used_now = host::of_request(&head.headers, &head.uri).is_some_and(is_same);
    let is_node = NodeRow::all(view)?.iter().any(|(_, node)| node.address.as_deref().is_some_and(is_same));
    if hosts.is_own_name(name) || is_used_now || is_node {
        return Err(conflict(format_args!(
            "{name} is a name of this server's S3 endpoint or console. A website needs a name of its own"
        )));
    }
    Ok(())
}

fn describe(view: &View, host: String, row: WebsiteHostRow) -> Result<WebsiteHost> {
    let bucket = BucketRow::get(view, &row.bucket)?.map(|bucket| bucket.name.to_string());
    Ok(WebsiteHost { host, bucket })
}
