//! `cairn secret`: another secret for the nodes to know each other by, while they run.
//!
//! ```text
//! look: everybody there? -> one draws it, all accept both -> only when all do, and nobody has joined since: each refuses the old one
//! ```
//! Whatever ends in between leaves nodes that know each other, and the same command goes on from there. A node that was away meanwhile is
//! told so when it comes back, and is brought the new secret by hand: nobody else can tell it from whoever the old one leaked to.

use std::collections::BTreeSet;

use cairn_cluster::service::Declined;
use cairn_cluster::{CallError, Standing};
use cairn_core::NodeId;
use futures::future::join_all;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::admin::node_lookup::{FindError, find};
use crate::admin::status::Node;
use crate::admin::{Admin, Outlook, json, refusal};
use crate::config::peer_secrets::Fingerprint;
use crate::control::secret_manager::{self, Accepts, Ask};

/// Where it is asked for: `GET` looks, `POST` changes it; `without` names nodes that are left behind, with commas between.
pub const SECRET_PATH: &str = "/.cairn/v1/secret";

/// What the nodes accept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// Each node.
    pub nodes: Vec<Holder>,
    /// Whether all that answer accept one secret, and the same.
    pub settled: bool,
}

/// What one node accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Which node.
    pub node: String,
    /// Where others reach it.
    pub address: Option<String>,
    /// What its secrets are told apart by, the newest first. Nobody learns a secret from it.
    pub secrets: Vec<String>,
    /// Why it does not say so, or was left behind.
    pub problem: Option<String>,
}

/// Why the secret was not changed. Nodes know each other as before, whatever came of it; the command may be said again.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// It is not clear which node is left behind.
    #[error(transparent)]
    Find(#[from] FindError),
    /// It would leave somebody outside, or nobody would know it.
    #[error("{0}")]
    Refused(String),
}

/// A node, and what it said.
struct Answered<'a> {
    node: &'a Node,
    said: Result<Accepts, CallError>,
}

async fn ask_all<'a>(outlook: &Outlook, nodes: &[&'a Node], ask: &Ask) -> Vec<Answered<'a>> {
    join_all(nodes.iter().map(async |node| {
        let id = node.id.parse::<NodeId>().expect("a node's id is made of one");
        let said = if id == outlook.me.node {
            let (doorkeeper, ask) = (outlook.doorkeeper.clone(), ask.clone());
            let acted = tokio::task::spawn_blocking(move || doorkeeper.act(ask)).await;
            Ok(acted.expect("a file is written or not"))
        } else {
            secret_manager::ask(&outlook.pool, id, ask).await
        };
        Answered { node, said }
    }))
    .await
}

fn holder(answered: &Answered<'_>) -> Holder {
    let (secrets, problem) = match &answered.said {
        Ok(accepts) => (accepts.secrets.iter().map(ToString::to_string).collect(), accepts.problem.clone()),
        Err(error) => (Vec::new(), Some(error.to_string())),
    };
    Holder { node: answered.node.id.clone(), address: answered.node.address.clone(), secrets, problem }
}

fn secrets(answered: &[Answered<'_>]) -> Secrets {
    let known: Vec<&Accepts> = answered.iter().filter_map(|answered| answered.said.as_ref().ok()).collect();
    let settled = known.iter().all(|accepts| accepts.secrets.len() == 1 && accepts.secrets == known[0].secrets);
    Secrets { nodes: answered.iter().map(holder).collect(), settled }
}

/// The change that is under way, if there is one: of two that were begun at once, that for which every node decides.
fn under_way(answered: &[Answered<'_>]) -> Option<(Fingerprint, Ask)> {
    let begun = answered.iter().filter_map(|answered| {
        let accepts = answered.said.as_ref().ok()?;
        Some((*accepts.secrets.first()?, Ask::Take(accepts.newest.clone()?)))
    });
    begun.min_by_key(|(secret, _)| *secret)
}

/// The one secret that all of them accept, and nothing else.
fn only(answered: &[Answered<'_>]) -> Option<Fingerprint> {
    let mut all = answered.iter().map(|answered| match &answered.said {
        Ok(accepts) if accepts.secrets.len() == 1 => Some(accepts.secrets[0]),
        _ => None,
    });
    let first = all.next()??;
    all.all(|other| other == Some(first)).then_some(first)
}

/// The first that did not do what it was asked.
fn unwilling(answered: &[Answered<'_>]) -> Option<String> {
    answered.iter().find_map(|Answered { node, said }| {
        let why = match said {
            Ok(accepts) => accepts.problem.clone()?,
            Err(CallError::Declined(_, Declined::NoMethod)) => {
                "its release cannot do that: upgrade it first".to_owned()
            }
            Err(CallError::Refused(_, refusal)) => refusal.to_string(),
            Err(_) => "it does not answer".to_owned(),
        };
        Some(format!("node {} ({}): {why}", node.id, node.address.as_deref().unwrap_or("address unknown")))
    })
}

fn faster() -> SecretError {
    SecretError::Refused("somebody else changes the secret at the same moment: say it again".to_owned())
}

fn not_all(why: String) -> SecretError {
    SecretError::Refused(format!("not every node has the new secret, so the old one stays, too: {why}. Say it again"))
}

/// The next secret, and how it is handed on: that of a change that was cut short, or one that is drawn here.
async fn next_secret(outlook: &Outlook, nodes: &[&Node]) -> Result<(Fingerprint, Ask), SecretError> {
    let seen = ask_all(outlook, nodes, &Ask::Look).await;
    if let Some(why) = unwilling(&seen) {
        return Err(SecretError::Refused(format!(
            "nothing was changed, because a node cannot be told: {why}. Start it, or say --without it: it is then brought the new secret by hand"
        )));
    }
    if let Some(begun) = under_way(&seen) {
        return Ok(begun);
    }
    let before = only(&seen).ok_or_else(faster)?;
    let doorkeeper = outlook.doorkeeper.clone();
    let begin = move || doorkeeper.begin(before).map(|()| doorkeeper.accepts());
    let begun = tokio::task::spawn_blocking(begin).await.expect("a file is written or not");
    let begun = begun.map_err(|error| SecretError::Refused(error.to_string()))?;
    Ok((begun.secrets[0], Ask::Take(begun.newest.ok_or_else(faster)?)))
}

/// Has these nodes accept it beside the one before.
async fn hand_on(outlook: &Outlook, nodes: &[&Node], next: Fingerprint, take: &Ask) -> Result<(), SecretError> {
    let seen = ask_all(outlook, nodes, &Ask::Look).await;
    if let Some(why) = unwilling(&seen) {
        return Err(not_all(why));
    }
    // Those that know the new one alone could not open what is sealed with the old one, and need nothing.
    let has_it_alone = |seen: &Answered<'_>| seen.said.as_ref().is_ok_and(|accepts| accepts.secrets == [next]);
    let open: Vec<&Node> = seen.iter().filter(|seen| !has_it_alone(seen)).map(|seen| seen.node).collect();
    let taken = ask_all(outlook, &open, take).await;
    if let Some(why) = unwilling(&taken) {
        return Err(not_all(why));
    }
    let other = |accepts: &Accepts| accepts.secrets.first() != Some(&next);
    if taken.iter().any(|taken| taken.said.as_ref().is_ok_and(other)) { Err(faster()) } else { Ok(()) }
}

fn told<'a>(nodes: &'a [Node], left: &BTreeSet<String>) -> Vec<&'a Node> {
    nodes.iter().filter(|node| !left.contains(&node.id)).collect()
}

/// Changes it, or goes on with a change that was cut short.
async fn rotate(
    admin: &Admin,
    outlook: &Outlook,
    mut nodes: Vec<Node>,
    without: &[String],
) -> Result<Secrets, SecretError> {
    let mut left = BTreeSet::new();
    for asked in without {
        let node = find(&nodes, asked)?;
        if node.standing == Standing::Alive.to_string() {
            return Err(SecretError::Refused(format!("node {} is alive: it is told like the others", node.name())));
        }
        left.insert(node.id.clone());
    }
    let (next, take) = next_secret(outlook, &told(&nodes, &left)).await?;
    loop {
        hand_on(outlook, &told(&nodes, &left), next, &take).await?;
        // Who has joined meanwhile, with a token from before, knows the old one alone.
        let now = admin.own_status().await.map_err(not_all)?.nodes;
        let joined = now.iter().any(|node| nodes.iter().all(|known| known.id != node.id));
        nodes = now;
        if !joined {
            break;
        }
    }
    let kept = ask_all(outlook, &told(&nodes, &left), &Ask::Keep(next)).await;
    if let Some(why) = unwilling(&kept) {
        return Err(SecretError::Refused(format!(
            "every node has the new secret, and one still accepts the old one: {why}. Say it again"
        )));
    }
    let mut found = secrets(&kept);
    found.nodes.extend(nodes.iter().filter(|node| left.contains(&node.id)).map(|node| Holder {
        node: node.id.clone(),
        address: node.address.clone(),
        secrets: Vec::new(),
        problem: Some("left behind: when it is back, run `cairn secret renew` there".to_owned()),
    }));
    Ok(found)
}

/// Answers the administration.
pub async fn answer(admin: &Admin, method: &Method, query: &str) -> (StatusCode, bytes::Bytes) {
    let Some(outlook) = &admin.outlook else {
        return refusal(
            StatusCode::CONFLICT,
            "this machine runs alone: there is no node to show a secret to".to_owned(),
        );
    };
    let nodes = match admin.own_status().await {
        Ok(status) => status.nodes,
        Err(error) => return refusal(StatusCode::SERVICE_UNAVAILABLE, error),
    };
    if method == Method::GET {
        let all: Vec<&Node> = nodes.iter().collect();
        return json(StatusCode::OK, &secrets(&ask_all(outlook, &all, &Ask::Look).await));
    }
    let without = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "without");
    let without = without.map(|(_, names)| names.into_owned()).unwrap_or_default();
    let without: Vec<String> = without.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    match rotate(admin, outlook, nodes, &without).await {
        Ok(secrets) => json(StatusCode::OK, &secrets),
        Err(error @ SecretError::Find(_)) => refusal(StatusCode::NOT_FOUND, error.to_string()),
        Err(error @ SecretError::Refused(_)) => refusal(StatusCode::CONFLICT, error.to_string()),
    }
}
