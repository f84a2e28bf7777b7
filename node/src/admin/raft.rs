//! `cairn raft`: who takes part in the log, how far each is, and who leads.
//!
//! ```text
//! GET  /.cairn/v1/raft                 -> a member's own view; the leader's says how far the others are
//! POST /.cairn/v1/raft?lead=MEMBER     -> the leader hands the lead over, and waits until it has happened
//!                     ?add=MEMBER      -> a member that follows the log is given a vote, once it has caught up
//!                     ?remove=MEMBER   -> its node votes no more until it is added; with &lowers=1 even where fewer vote then
//!                     ?believe=clock   -> locks end by the clock of the one machine that votes
//! ```
//! Whoever leads sees to it by itself that as many vote as the data needs (`ties/steward.rs`). So an operator's wish stands in the
//! node's row, where whoever leads next finds it, too: a vote that was only taken would be given back.

use std::time::Duration;

use cairn_cluster::Standing;
use cairn_core::NodeId;
use cairn_metadata::{ChangeError, Client, MemberStatus, MetadataNode, ProposeError};
use cairn_state_machine::RowError;
use serde::{Deserialize, Serialize};

use crate::admin::Outlook;
use crate::control::voters;
use crate::drives::names::Names;

/// Where the members are asked for.
pub const RAFT_PATH: &str = "/.cairn/v1/raft";

/// How long a change of lead may take: some elections.
const LEAD_PATIENCE: Duration = Duration::from_secs(10);

/// How long a removed voter is watched until it votes no more: another lead, a seat for another, and its own given up.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(20);

/// How often it is looked whether it still votes.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Within which time a process that has just started hears of every node that is there.
const HEARD_OF_WITHIN: Duration = Duration::from_secs(5);

/// The log, as one member sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RaftStatus {
    /// The id of the member that answers.
    pub member: u64,
    /// Who leads, as far as it knows.
    pub leader: Option<u64>,
    /// In which term.
    pub term: u64,
    /// The last entry of its log.
    pub last_index: u64,
    /// The last entry that is in its rows.
    pub applied_index: u64,
    /// Everything up to here is in runs.
    pub run_index: u64,
    /// The log begins behind this entry.
    pub purged_index: u64,
    /// The version of the state machine that entries are of. It rises when all members know a later one.
    pub function: u8,
    /// By how many milliseconds the time that locks end by is behind the date.
    pub unsure_ms: u64,
    /// A hash over all changes of rows until the applied entry: members at the same entry have the same.
    pub effects_hash: String,
    /// All members that it knows.
    pub members: Vec<Member>,
}

/// One member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Member {
    /// Its id, which is never given again.
    pub member: u64,
    /// Its node.
    pub node: String,
    /// The address of its node, if known.
    #[serde(default)]
    pub address: Option<String>,
    /// `leads`, `votes` or `follows`.
    pub part: String,
    /// Up to where its log is known to be the leader's; only the leader knows.
    pub matched_index: Option<u64>,
    /// How many entries it lacks.
    pub lag: Option<u64>,
    /// How many milliseconds ago it answered the leader last; only the leader knows.
    pub heard_ms_ago: Option<u64>,
    /// Whether its rows were not the leader's at an entry that both have applied; only the leader knows.
    #[serde(default)]
    pub astray: bool,
    /// Whether an operator keeps its node from voting.
    #[serde(default)]
    pub kept_from_voting: bool,
}

impl RaftStatus {
    /// Whether the member that answered leads.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.member)
    }

    /// The same view without a leader: a node keeps naming the last one after the quorum is lost.
    pub fn without_leader(mut self) -> Self {
        self.leader = None;
        for member in self.members.iter_mut().filter(|member| member.part == "leads") {
            "votes".clone_into(&mut member.part);
        }
        self
    }

    /// The member that an argument names: a member id, or the address or id of its node.
    pub fn find(&self, name: &str) -> anyhow::Result<u64> {
        let is_match = |member: &&Member| member.node == name || member.address.as_deref() == Some(name);
        let found: Vec<u64> = self.members.iter().filter(is_match).map(|member| member.member).collect();
        match (&found[..], name.parse()) {
            (&[member], _) | (&[], Ok(member)) => Ok(member),
            ([], Err(_)) => anyhow::bail!("no member matches {name:?}: `cairn raft status` lists them"),
            _ => anyhow::bail!("{name} matches several members; use one of the ids {found:?}"),
        }
    }
}

/// What a member sees.
pub fn look(node: &MetadataNode) -> RaftStatus {
    let (status, rows) = (node.status(), node.local_rows());
    let read = || Ok::<_, RowError>((voters::kept(&rows)?, Names::read(&rows)?));
    let (kept, names) = read().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the nodes from the metadata");
        Default::default()
    });
    let member = |known: &MemberStatus| Member {
        member: known.member,
        node: known.node.to_string(),
        address: names.address(known.node).map(str::to_owned),
        part: match (status.leader == Some(known.member), known.votes) {
            (true, _) => "leads",
            (false, true) => "votes",
            (false, false) => "follows",
        }
        .to_owned(),
        matched_index: known.matched.map(|index| index.0),
        lag: status.lag(known.member),
        heard_ms_ago: status.heard.get(&known.member).and_then(|ago| u64::try_from(ago.as_millis()).ok()),
        astray: status.astray.contains(&known.member),
        kept_from_voting: kept.contains(&known.node),
    };
    RaftStatus {
        member: status.voter,
        leader: status.leader,
        term: status.term,
        last_index: status.last_index.0,
        applied_index: status.applied_index.0,
        run_index: status.run_index.0,
        purged_index: status.purged_index.0,
        function: status.function,
        unsure_ms: u64::try_from(status.unsure.as_millis()).unwrap_or(u64::MAX),
        effects_hash: hex::encode(status.effects_hash),
        members: status.members.iter().map(member).collect(),
    }
}

/// Behind a removal: fewer may vote then.
const LOWERS: &str = "&lowers=1";

/// What is to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// This voter is to lead.
    Lead(u64),
    /// This member is to vote.
    Add(u64),
    /// The node of this member is to vote no more, until it is added again.
    Remove {
        /// Which member.
        member: u64,
        /// Even where no other node can take the seat, so that fewer vote.
        lowers: bool,
    },
    /// The clock of the voter that is alone is right.
    BelieveClock,
}

impl Change {
    /// As a query.
    pub fn to_query(self) -> String {
        match self {
            Self::Lead(member) => format!("lead={member}"),
            Self::Add(member) => format!("add={member}"),
            Self::Remove { member, lowers } => format!("remove={member}{}", if lowers { LOWERS } else { "" }),
            Self::BelieveClock => "believe=clock".to_owned(),
        }
    }

    /// The inverse of [`Self::to_query`]; none for what makes no sense.
    pub fn from_query(query: &str) -> Option<Self> {
        if query == "believe=clock" {
            return Some(Self::BelieveClock);
        }
        let (lowers, query) = query.strip_suffix(LOWERS).map_or((false, query), |query| (true, query));
        let (name, member) = query.split_once('=')?;
        let member = member.parse().ok()?;
        match (name, lowers) {
            ("lead", false) => Some(Self::Lead(member)),
            ("add", false) => Some(Self::Add(member)),
            ("remove", lowers) => Some(Self::Remove { member, lowers }),
            _ => None,
        }
    }
}

/// Makes a change.
pub async fn change(
    node: &MetadataNode,
    client: &Client,
    outlook: Option<&Outlook>,
    change: Change,
) -> Result<RaftStatus, ChangeError> {
    match change {
        Change::Lead(member) => node.hand_lead(member, LEAD_PATIENCE).await?,
        Change::Add(member) => add(node, client, member).await?,
        Change::BelieveClock => drop(node.believe_clock()?),
        Change::Remove { member, lowers } => remove(node, client, outlook, member, lowers).await?,
    }
    Ok(look(node))
}

fn find(node: &MetadataNode, member: u64) -> Option<MemberStatus> {
    node.status().members.into_iter().find(|known| known.member == member)
}

async fn add(node: &MetadataNode, client: &Client, member: u64) -> Result<(), ChangeError> {
    if let Some(known) = find(node, member) {
        match client.let_vote(known.node, true).await {
            // Then nobody has ever been kept from voting.
            Err(ChangeError::Propose(ProposeError::NotYet { .. })) => {}
            done => done?,
        }
    }
    client.seat(member).await
}

/// Has a node vote no more. One that is there goes on following the log; the id of one that is gone stands for nobody from now on.
async fn remove(
    node: &MetadataNode,
    client: &Client,
    outlook: Option<&Outlook>,
    member: u64,
    lowers: bool,
) -> Result<(), ChangeError> {
    let Some(outlook) = outlook else {
        return Err(ChangeError::Refused("this machine is alone, and so is its vote".into()));
    };
    let Some(known) = find(node, member) else {
        // It was taken out before, if only by half.
        return client.dismiss(member).await;
    };
    let gone = is_gone(outlook, known.node).await;
    let heard = outlook.members.borrow().clone();
    let (now, then) = voters::wanted_without(known.node, client, &node.status().members, outlook.me, &heard)
        .map_err(|error| ChangeError::Unavailable(error.to_string()))?;
    if then < now && !lowers {
        return Err(ChangeError::Refused(format!(
            "no other node can take the place of node {}: {then} would vote and not {now}, so fewer may be lost; --fewer does it \
             all the same",
            Names::read(&client.read_stale())
                .map_err(|error| ChangeError::Unavailable(error.to_string()))?
                .node(known.node)
        )));
    }
    match client.let_vote(known.node, false).await {
        // Who is gone is taken out in any case: it may be the one that all others wait for with the version that knows this.
        Err(ChangeError::Propose(ProposeError::NotYet { .. })) if gone => {}
        done => done?,
    }
    if gone {
        return client.dismiss(member).await;
    }
    let seated = async {
        while find(node, member).is_some_and(|known| known.votes) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    if tokio::time::timeout(REMOVAL_PATIENCE, seated).await.is_err() {
        tracing::info!(member, "it votes until another can take its seat");
    }
    Ok(())
}

/// Whether a node is taken to be gone for good.
async fn is_gone(outlook: &Outlook, node: NodeId) -> bool {
    if node == outlook.me.node {
        return false;
    }
    let mut members = outlook.members.clone();
    let heard_of = members.wait_for(|members| members.0.contains_key(&node));
    match tokio::time::timeout(HEARD_OF_WITHIN, heard_of).await {
        Ok(Ok(members)) => members.standing(node) == Standing::Dead,
        Ok(Err(_)) | Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_come_back() {
        let remove = |lowers| Change::Remove { member: 0, lowers };
        for change in [Change::Lead(1), Change::Add(u64::MAX), remove(false), remove(true), Change::BelieveClock] {
            assert_eq!(Change::from_query(&change.to_query()), Some(change));
        }
        for senseless in ["", "lead", "lead=", "believe=me", "lead=-1", "seat=1", "add=1&remove=2", "add=1&lowers=1"] {
            assert_eq!(Change::from_query(senseless), None, "{senseless}");
        }
    }
}
