//! Rotates the peer secret while the cluster runs, and then the salt of temporary keys and console logins (ADR 0153).
//!
//! ```text
//! all nodes respond -> one generates the secret -> all accept both -> no node has joined since -> all drop the old one
//! ```
//! The nodes can authenticate each other after every step, and repeating the request resumes an interrupted rotation. A node that
//! was down must be given the new secret manually, because it cannot be distinguished from an attacker who has the old one.
//!
//! The salt comes last, because anyone who can still connect as a node can read it from the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::node::{Node, find_node};
use cairn_admin_api::api::secret::{NodeSecrets, RotateSecretRequest, SecretStatus};
use cairn_cluster::CallError;
use cairn_core::{Entropy, NodeId};
use cairn_metadata::View;
use cairn_metadata::trail::quote;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::standby::{Pairing, PeerRow, Site};
use cairn_state_machine::{Operation, Row as _};
use futures::future::join_all;

use crate::api_error::{AdminError, Result, commit, conflict, invalid};
use crate::config::peer_secrets::Fingerprint;
use crate::peers::secret_manager::{self, SecretRequest, SecretState};
use crate::peers::view::ClusterView;
use crate::status::nodes::NodeDirectory;
use crate::trail::record_request;

struct NodeReply<'a> {
    node: &'a Node,
    result: Result<SecretState, CallError>,
}

pub async fn get(directory: Arc<NodeDirectory>, _: Empty) -> Result<SecretStatus> {
    let (cluster, nodes) = (cluster(&directory)?, directory.list().await?);
    Ok(summarize(&broadcast(cluster, &Vec::from_iter(&nodes), &SecretRequest::Get).await))
}

pub async fn rotate(
    (directory, entropy): (Arc<NodeDirectory>, Arc<dyn Entropy>),
    request: RotateSecretRequest,
) -> Result<SecretStatus> {
    let client = &directory.client;
    let has_salt = ClusterRow::version(&client.read().await?)? >= RELEASE_0_4_VERSION;
    let mut status = match &directory.cluster {
        Some(cluster) => {
            record_request(client, "RotateSecret", "a new peer secret").await;
            rotate_peer_secret(&directory, cluster, request).await?
        }
        None if !request.without.is_empty() => return Err(invalid("a standalone server has no node to skip")),
        None if !has_salt => {
            return Err(conflict(
                "nothing was revoked: a standalone server can rotate only after `cairn upgrade finalize`",
            ));
        }
        None => SecretStatus { converged: true, ..SecretStatus::default() },
    };
    if has_salt {
        commit(client, vec![new_salt(&*entropy)]).await.map_err(|error| {
            conflict(format_args!(
                "temporary keys and console logins may not have ended: {error}. Run the command again"
            ))
        })?;
    }
    status.ended_sessions = has_salt;
    status.not_revoked = not_revoked(&client.read().await?, has_salt, directory.cluster.is_some())?;
    Ok(status)
}

pub fn new_salt(entropy: &dyn Entropy) -> Operation {
    let mut random = [0; 32];
    entropy.fill(&mut random);
    Operation::ReplaceCredentialSalt(random.into())
}

/// What a thief may still have after a rotation.
fn not_revoked(view: &View, has_salt: bool, is_cluster: bool) -> Result<Vec<String>> {
    let mut remaining = Vec::new();
    if !has_salt {
        remaining.push(
            "Earlier join tokens are not yet revoked. They can no longer add a node, but can be used to forge temporary keys and \
             console logins. Run `cairn upgrade finalize`, and then rotate again."
                .to_owned(),
        );
    }
    if is_cluster {
        remaining.push(
            "A thief who could reach a peer port during the rotation has the new peer secret too. In that case, close those ports to \
             other machines, and rotate again, with --without for any node that is not yours."
                .to_owned(),
        );
    }
    remaining.push(
        "Access keys still work. A thief knows their secrets after connecting as a node, pairing a standby, enabling or moving the \
         backup, or reading a backup with its key. In that case, replace the keys of every account (`cairn key ls`), and then rotate \
         again."
            .to_owned(),
    );
    if let Some(destination) = BackupRow::get(view, &BackupTarget::External)?.and_then(|row| row.destination) {
        remaining.push(format!(
            "The backup at {} receives every new secret. If its key has leaked, or you did not choose that location, give it a \
             new location and a new key before you replace access keys: see `cairn backup enable`.",
            quote(&destination.url)
        ));
    }
    let site = Site::read(view)?;
    if site.is_some() {
        remaining.push(
            "The site key is a root key, and was shown to the caller who began the first pairing. If that may have been a thief, \
             run `cairn standby set --new-site-key` on the server, and then rotate again."
                .to_owned(),
        );
    }
    if site.is_some_and(|site| site.pairing != Pairing::Removed) {
        remaining.push(format!(
            "The other site, at {}, has all access keys, and needs its own rotation. A thief who has read the metadata can pose \
             as that site until you run `cairn standby rm --force`.",
            quote(&PeerRow::require(view, &())?.address.url)
        ));
    }
    remaining.push(
        "The cluster secret in cluster.json stays the same, so a thief who has it can decrypt the access keys on a data drive that \
         is stolen later. Replacing it needs a stop of all nodes and new access keys: see docs/how-to/keys.md."
            .to_owned(),
    );
    Ok(remaining)
}

async fn rotate_peer_secret(
    directory: &NodeDirectory,
    cluster: &ClusterView,
    request: RotateSecretRequest,
) -> Result<SecretStatus> {
    let mut nodes = directory.list().await?;
    let mut skipped = BTreeSet::new();
    for name in &request.without {
        let node = find_node(&nodes, name)?;
        if node.is_alive() {
            return Err(conflict(format_args!("node {} is alive and cannot be skipped", node.name())));
        }
        skipped.insert(node.id.clone());
    }
    let (next, accept) = next_secret(cluster, &included(&nodes, &skipped)).await?;
    loop {
        distribute(cluster, &included(&nodes, &skipped), next, &accept).await?;
        // A node that has joined in the meantime, with an older token, knows only the old secret.
        let current = directory.list().await.map_err(|error| incomplete(error.to_string()))?;
        let joined = current.iter().any(|node| nodes.iter().all(|known| known.id != node.id));
        nodes = current;
        if !joined {
            break;
        }
    }
    let replies = broadcast(cluster, &included(&nodes, &skipped), &SecretRequest::RetireOthers(next)).await;
    if let Some(failure) = first_failure(&replies) {
        return Err(conflict(format_args!(
            "every node has the new secret, but one still accepts the old one: {failure}. Run the command again"
        )));
    }
    let mut status = summarize(&replies);
    status.nodes.extend(nodes.iter().filter(|node| skipped.contains(&node.id)).map(|node| NodeSecrets {
        node: node.id.clone(),
        address: node.address.clone(),
        fingerprints: Vec::new(),
        problem: Some("skipped: when it is back, run `cairn secret renew --token TOKEN` there (TOKEN is the output of `cairn node token`). If it is not yours, remove it instead".to_owned()),
    }));
    Ok(status)
}

fn cluster(directory: &NodeDirectory) -> Result<&ClusterView> {
    directory.cluster.as_ref().ok_or_else(|| conflict("a standalone server has no peer secret"))
}

fn included<'a>(nodes: &'a [Node], skipped: &BTreeSet<String>) -> Vec<&'a Node> {
    nodes.iter().filter(|node| !skipped.contains(&node.id)).collect()
}

/// The secret of an interrupted rotation, or else a new one, with the request that makes a node accept it.
async fn next_secret(cluster: &ClusterView, nodes: &[&Node]) -> Result<(Fingerprint, SecretRequest)> {
    let replies = broadcast(cluster, nodes, &SecretRequest::Get).await;
    if let Some(failure) = first_failure(&replies) {
        return Err(conflict(format_args!(
            "nothing was changed, because a node is unavailable: {failure}. Start it, or skip it with --without"
        )));
    }
    if let Some(rotation) = rotation_in_progress(&replies) {
        return Ok(rotation);
    }
    let current = common_secret(&replies).ok_or_else(concurrent_rotation)?;
    let manager = cluster.peer_secrets.clone();
    let started = tokio::task::spawn_blocking(move || manager.start_rotation(current).map(|()| manager.state()));
    let started = started.await?.map_err(conflict)?;
    Ok((started.secrets[0], SecretRequest::Accept(started.newest.ok_or_else(concurrent_rotation)?)))
}

/// Makes the nodes accept the new secret in addition to the old one.
async fn distribute(cluster: &ClusterView, nodes: &[&Node], next: Fingerprint, accept: &SecretRequest) -> Result<()> {
    let replies = broadcast(cluster, nodes, &SecretRequest::Get).await;
    if let Some(failure) = first_failure(&replies) {
        return Err(incomplete(failure));
    }
    // A node that has only the new secret needs nothing, and could not decrypt a request encrypted with the old one.
    let is_done = |reply: &NodeReply<'_>| reply.result.as_ref().is_ok_and(|accepts| accepts.secrets == [next]);
    let pending: Vec<&Node> = replies.iter().filter(|reply| !is_done(reply)).map(|reply| reply.node).collect();
    let replies = broadcast(cluster, &pending, accept).await;
    if let Some(failure) = first_failure(&replies) {
        return Err(incomplete(failure));
    }
    let has_other = |accepts: &SecretState| accepts.secrets.first() != Some(&next);
    if replies.iter().any(|reply| reply.result.as_ref().is_ok_and(has_other)) {
        Err(concurrent_rotation())
    } else {
        Ok(())
    }
}

async fn broadcast<'a>(cluster: &ClusterView, nodes: &[&'a Node], request: &SecretRequest) -> Vec<NodeReply<'a>> {
    join_all(nodes.iter().map(async |node| {
        let id = node.id.parse::<NodeId>().expect("the id was formatted from a NodeId");
        let result = if id == cluster.local.node {
            let (manager, request) = (cluster.peer_secrets.clone(), request.clone());
            Ok(tokio::task::spawn_blocking(move || manager.execute(request))
                .await
                .expect("writing the secrets file does not panic"))
        } else {
            secret_manager::request(&cluster.pool, id, request).await
        };
        NodeReply { node, result }
    }))
    .await
}

fn summarize(replies: &[NodeReply<'_>]) -> SecretStatus {
    let known: Vec<&SecretState> = replies.iter().filter_map(|reply| reply.result.as_ref().ok()).collect();
    let converged = known.iter().all(|accepts| accepts.secrets.len() == 1 && accepts.secrets == known[0].secrets);
    let nodes = replies.iter().map(|NodeReply { node, result }| {
        let (fingerprints, problem) = match result {
            Ok(accepts) => (accepts.secrets.iter().map(ToString::to_string).collect(), accepts.error_message.clone()),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };
        NodeSecrets { node: node.id.clone(), address: node.address.clone(), fingerprints, problem }
    });
    SecretStatus { nodes: nodes.collect(), converged, ..SecretStatus::default() }
}

/// The new secret of a rotation that some node has begun, with the request that makes a node accept it. If there are several, the
/// one with the lowest fingerprint is chosen, so that all nodes agree.
fn rotation_in_progress(replies: &[NodeReply<'_>]) -> Option<(Fingerprint, SecretRequest)> {
    let rotations = replies.iter().filter_map(|reply| {
        let accepts = reply.result.as_ref().ok()?;
        Some((*accepts.secrets.first()?, SecretRequest::Accept(accepts.newest.clone()?)))
    });
    rotations.min_by_key(|(secret, _)| *secret)
}

/// The secret, if every node accepts exactly the same one.
fn common_secret(replies: &[NodeReply<'_>]) -> Option<Fingerprint> {
    let mut all = replies.iter().map(|reply| match &reply.result {
        Ok(accepts) if accepts.secrets.len() == 1 => Some(accepts.secrets[0]),
        _ => None,
    });
    let first = all.next()??;
    all.all(|other| other == Some(first)).then_some(first)
}

fn first_failure(replies: &[NodeReply<'_>]) -> Option<String> {
    replies.iter().find_map(|NodeReply { node, result }| {
        let reason = match result {
            Ok(accepts) => accepts.error_message.clone()?,
            Err(CallError::Rejected(_, rejection)) => rejection.to_string(),
            Err(_) => "it does not respond".to_owned(),
        };
        Some(format!(
            "node {} ({}): {reason}",
            node.id,
            node.name.as_deref().or(node.address.as_deref()).unwrap_or("address unknown")
        ))
    })
}

fn concurrent_rotation() -> AdminError {
    conflict("another rotation is in progress: run the command again")
}

fn incomplete(reason: String) -> AdminError {
    conflict(format_args!(
        "not every node has the new secret, so the old one remains valid: {reason}. Run the command again"
    ))
}
