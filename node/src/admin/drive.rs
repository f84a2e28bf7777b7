//! What only the node can do or say that has a drive: read it back now, and tell which disk it is.
//!
//! ```text
//! GET  /.cairn/v1/scrub                        -> every drive's scrub    any node -> all living nodes -> their own drives
//! POST /.cairn/v1/scrub?bytes_per_second=&drive=  -> a pass begins now
//! GET  /.cairn/v1/identify?drive=ID|PATH       -> directory, filesystem, disk
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, Class, Payload, Pool, ServiceId, Standing};
use cairn_core::{ChunkStore as _, DriveId, NodeId};
use cairn_repair::census::drive_states;
use cairn_state_machine::rows::topology::DriveRow;
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::status::engine::{self, Scrub};
use crate::admin::status::forwarding::Telling;
use crate::admin::{self, Admin};
use crate::drives::device::Disk;
use crate::drives::names::{FindDriveError, Names};
use crate::peers::rpc::ON_SITE;

/// Where scrubs are asked for and begun.
pub const SCRUB_PATH: &str = "/.cairn/v1/scrub";

/// Where it is asked which disk a drive is.
pub const IDENTIFY_PATH: &str = "/.cairn/v1/identify";

/// How long a node is given.
const PATIENCE: Duration = Duration::from_secs(5);

/// The longest question between nodes.
const QUESTION_BYTES_MAX: usize = 4096;

/// What a node is asked about its own drives.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// How far the scrubs are.
    Scrubs,
    /// Begin a pass over these drives, at this pace; over all of them where none is named.
    BeginScrub {
        /// Which drives.
        drives: Option<Vec<DriveId>>,
        /// How fast.
        bytes_per_second: u64,
    },
    /// Which disk this is.
    Identify(DriveId),
}

/// What a node says of one of its drives.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OnSite {
    /// The drive.
    pub drive: String,
    /// What a person calls it.
    #[serde(default)]
    pub label: String,
    /// The address of its node, or the id of a standalone server.
    #[serde(default)]
    pub node: String,
    /// How far its scrub is; none before the first pass.
    pub scrub: Option<Scrub>,
    /// What it holds, which is what a pass reads.
    pub live_bytes: u64,
    /// Which disk it is, if that was asked.
    pub disk: Option<Disk>,
}

/// What all nodes say.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Answers {
    /// Of each drive that was asked.
    pub drives: Vec<OnSite>,
    /// Nodes that did not answer, and why.
    pub silent: BTreeMap<String, String>,
}

impl OnSite {
    /// What the log knows of it is filled in by whoever has asked.
    fn new(drive: DriveId, scrub: Option<Scrub>, live_bytes: u64, disk: Option<Disk>) -> Self {
        Self { drive: drive.to_string(), label: String::new(), node: String::new(), scrub, live_bytes, disk }
    }
}

impl Admin {
    /// What this node says of its own drives.
    async fn on_site(&self, question: &Question) -> Vec<OnSite> {
        let mut said = Vec::new();
        for drive in self.own.opened() {
            let wanted = match question {
                Question::Scrubs => true,
                Question::BeginScrub { drives, bytes_per_second } => {
                    let wanted = drives.as_ref().is_none_or(|drives| drives.contains(&drive.drive()));
                    if wanted {
                        drive.scrub_now(*bytes_per_second);
                    }
                    wanted
                }
                Question::Identify(asked) => *asked == drive.drive(),
            };
            if wanted {
                let engine = engine::engine(&drive);
                let disk = match question {
                    Question::Identify(_) => {
                        Some(crate::drives::device::look(drive.drive(), drive.dir().path().to_owned()).await)
                    }
                    Question::Scrubs | Question::BeginScrub { .. } => None,
                };
                said.push(OnSite::new(drive.drive(), engine.scrub, engine.live_bytes, disk));
            }
        }
        // The disk that somebody looks for is as a rule the one that cannot be opened.
        if let Question::Identify(asked) = question
            && said.is_empty()
            && let Some((drive, path)) = self.own.failed().into_iter().find(|(drive, _)| drive == asked)
        {
            said.push(OnSite::new(drive, None, 0, Some(crate::drives::device::look(drive, path).await)));
        }
        said
    }

    /// Asks this node, and those of the others that are alive and meant.
    async fn everywhere(&self, question: Question, only: Option<NodeId>) -> Answers {
        let mut answers = Answers { drives: self.on_site(&question).await, silent: BTreeMap::new() };
        let Some(outlook) = &self.outlook else { return answers };
        let members = outlook.members.borrow().clone();
        let others = members.0.iter().filter(|(node, _)| only.is_none_or(|only| only == **node));
        let asked = others.map(|(&node, member)| {
            let (pool, question) = (&outlook.pool, &question);
            async move {
                match member.standing {
                    Standing::Alive => (node, ask(pool, node, question).await),
                    standing => (node, Err(format!("it is {standing}"))),
                }
            }
        });
        for (node, answer) in join_all(asked).await {
            match answer {
                Ok(drives) => answers.drives.extend(drives),
                Err(error) => drop(answers.silent.insert(node.to_string(), error)),
            }
        }
        answers
    }
}

async fn ask(pool: &Pool, node: NodeId, question: &Question) -> Result<Vec<OnSite>, String> {
    let question = serde_json::to_vec(question).map_err(|error| error.to_string())?;
    let call = Call::new(ServiceId::CONTROL, ON_SITE, question);
    let answer = pool.call(node, Class::Control, call, PATIENCE).await.map_err(|error| error.to_string())?;
    let Payload::Sealed(text) = answer.body else { return Err("it answers in another form".to_owned()) };
    serde_json::from_slice(&text).map_err(|error| error.to_string())
}

/// The answering end between nodes.
pub async fn answer(telling: &Telling, question: &[u8]) -> Result<Reply, Failure> {
    if question.len() > QUESTION_BYTES_MAX {
        return Err(Declined::NotUnderstood.into());
    }
    let question: Question = serde_json::from_slice(question).map_err(|_| Declined::NotUnderstood)?;
    let said = telling.admin()?.on_site(&question).await;
    let text = serde_json::to_vec(&said).map_err(|_| Declined::NotReady)?;
    Ok(Reply { head: Bytes::new(), body: Payload::Sealed(text.into()) })
}

/// How far scrubs are; with `begin`, after a pass was begun.
pub async fn scrub(admin: &Admin, asked: &str, begin: bool) -> (StatusCode, Bytes) {
    let asked: BTreeMap<String, String> = form_urlencoded::parse(asked.as_bytes()).into_owned().collect();
    let rows = admin.client.read_stale();
    let question = if begin {
        let pace = asked.get("bytes_per_second").and_then(|pace| pace.parse().ok()).filter(|&pace: &u64| pace > 0);
        let Some(bytes_per_second) = pace else {
            return admin::refusal(StatusCode::BAD_REQUEST, "bytes_per_second: a number above zero".to_owned());
        };
        let drives = match asked.get("drive").filter(|name| !name.is_empty()) {
            None => None,
            Some(name) => match named(&rows, name) {
                Ok((drive, _)) => Some(vec![drive]),
                Err(unknown) => return unknown.answer(),
            },
        };
        Question::BeginScrub { drives, bytes_per_second }
    } else {
        Question::Scrubs
    };
    answered(admin, question, None).await
}

/// Which disk a drive is.
pub async fn identify(admin: &Admin, asked: &str) -> (StatusCode, Bytes) {
    let asked = form_urlencoded::parse(asked.as_bytes()).find(|(name, _)| name == "drive");
    let name = asked.map(|(_, name)| name.into_owned()).unwrap_or_default();
    match named(&admin.client.read_stale(), &name) {
        Ok((drive, row)) => answered(admin, Question::Identify(drive), Some(row.node)).await,
        Err(unknown) => unknown.answer(),
    }
}

async fn answered(admin: &Admin, question: Question, only: Option<NodeId>) -> (StatusCode, Bytes) {
    let mut answers = admin.everywhere(question, only).await;
    let rows = admin.client.read_stale();
    match drive_states(&rows).and_then(|drives| Ok((drives, Names::read(&rows)?))) {
        Ok((drives, names)) => {
            for said in &mut answers.drives {
                if let Some((drive, row)) = said.drive.parse().ok().and_then(|drive| drives.get_key_value(&drive)) {
                    (said.label, said.node) = (names.drive(*drive), names.node(row.node));
                }
            }
            answers.silent =
                answers.silent.iter().map(|(node, why)| (names.in_text(node), names.in_text(why))).collect();
        }
        Err(error) => return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
    answers.drives.sort_by(|a, b| (a.label.len(), &a.label, &a.drive).cmp(&(b.label.len(), &b.label, &b.drive)));
    admin::json(StatusCode::OK, &answers)
}

/// Why a name means no drive.
#[derive(Debug, thiserror::Error)]
pub enum NoSuchDrive {
    /// The name does not identify one drive.
    #[error(transparent)]
    Find(#[from] FindDriveError),
    /// Nobody can say.
    #[error(transparent)]
    Rows(#[from] RowError),
}

impl NoSuchDrive {
    fn answer(&self) -> (StatusCode, Bytes) {
        let status = match self {
            Self::Find(FindDriveError::Unknown(_)) => StatusCode::NOT_FOUND,
            Self::Find(FindDriveError::Ambiguous { .. }) => StatusCode::BAD_REQUEST,
            Self::Rows(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        admin::refusal(status, self.to_string())
    }
}

/// The drive that a person means, by its id or by what it is called.
pub fn named(rows: &impl RowSource, name: &str) -> Result<(DriveId, DriveRow), NoSuchDrive> {
    Ok(Names::read(rows)?.find_drive(name, None).map(|(drive, row)| (drive, row.clone()))?)
}
