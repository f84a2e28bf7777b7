//! What a running server answers to `cairn status` and its kin. The gateway has verified a root key's signature before
//! anything here is called.

pub mod audit;
pub mod bucket;
pub mod calendar;
pub mod doctor;
pub mod drain;
pub mod drive;
pub mod log;
pub mod node_lookup;
pub mod node_removal;
pub mod ok_to_stop;
pub mod placement;
pub mod profile;
pub mod quarantine;
pub mod raft;
pub mod rebalance;
pub mod repair;
pub mod secret;
pub mod status;
pub mod unreadable;
pub mod zone;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::{ListenerMeter, Members, Pool, Profile, Standing};
use cairn_core::{BucketName, ChunkStore as _, Clock, DriveId, Drives, follow};
use cairn_gateway::admin::AdminApi;
use cairn_metadata::{ChangeError, Client, MetadataNode};
use cairn_repair::damage::Damage;
use cairn_repair::{FaultQueue, Leadership, Meter, Pace};
use http::{Method, StatusCode};
use serde::Serialize;

use crate::admin::audit::{Audits, Subjects};
use crate::admin::bucket;
use crate::admin::bucket::quota::QuotaError;
use crate::admin::drain;
use crate::admin::drive;
use crate::admin::log;
use crate::admin::log::handler::LogFault;
use crate::admin::node_removal::{self, RemovalError};
use crate::admin::ok_to_stop::{self, StoppingError};
use crate::admin::placement;
use crate::admin::profile;
use crate::admin::raft;
use crate::admin::rebalance;
use crate::admin::repair;
use crate::admin::secret;
use crate::admin::status::certificates::{self, Certificates};
use crate::admin::status::forwarding;
use crate::admin::status::nodes;
use crate::admin::status::probe::Probes;
use crate::admin::status::quorum::{LocalState, NoQuorumReport};
use crate::admin::status::{self, Engine, Sources, Status};
use crate::admin::unreadable;
use crate::admin::zone;
use crate::control::secret_manager::Doorkeeper;
use crate::control::voters::Me;
use crate::drives::dev_layout::in_one_line;
use crate::drives::local::OwnDrives;
use crate::drives::names::Names;
use crate::drives::replacement::{Newcomers, TakeInError};

/// Where the status is asked for.
pub const STATUS_PATH: &str = "/.cairn/v1/status";

/// Where a drive is taken in: `POST`, with `new` and `old` in the query.
pub const DRIVES_PATH: &str = "/.cairn/v1/drives";

/// How long a read may take before the other voters are probed. With a quorum it takes milliseconds.
const PROBE_AFTER: Duration = Duration::from_millis(250);

/// The earliest time at which a lost quorum is reported. A voter that has just returned may still fail a probe.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The answers of one process.
#[derive(Debug)]
pub struct Admin {
    /// The log, under the gateway's session.
    pub client: Client,
    /// The voter of this process.
    pub node: MetadataNode,
    /// The drives.
    pub drives: Arc<Drives>,
    /// Those of this process.
    pub own: Arc<OwnDrives>,
    /// Decrypts access keys, to report those for which that fails.
    pub sealer: cairn_gateway::SecretSealer,
    /// Takes drives in, where this process stores data.
    pub newcomers: Option<Arc<Newcomers>>,
    /// What the repair daemon found and did.
    pub meter: Meter,
    /// How fast it may go.
    pub pace: Arc<Pace>,
    /// What readers reported.
    pub faults: Arc<FaultQueue>,
    /// What of it is damage.
    pub damage: Arc<Damage>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Audits that were begun here.
    pub audits: Audits,
    /// Who else there is, where there can be anybody.
    pub outlook: Option<Outlook>,
    /// What this process shows of itself.
    pub certificates: Certificates,
}

/// The other nodes, as this one sees them.
#[derive(Debug)]
pub struct Outlook {
    /// This node among them.
    pub me: Me,
    /// What it says of itself.
    pub profile: Profile,
    /// The others.
    pub members: follow::Receiver<Arc<Members>>,
    /// The way to them.
    pub pool: Arc<Pool>,
    /// Whom it lets in.
    pub doorkeeper: Arc<Doorkeeper>,
    /// What others ask of it.
    pub answered: ListenerMeter,
}

/// An error as programs read it.
#[derive(Debug, Serialize)]
struct Failure {
    error: String,
}

impl Admin {
    /// The status as the node knows it where the daemon runs that repairs; what is known here, and why it is not enough,
    /// where that one does not answer.
    pub async fn status(&self) -> Result<Status, String> {
        if let Some(outlook) = &self.outlook
            && let Leadership::Following(leader) = self.meter.leadership()
            && leader.node != outlook.me.node
        {
            let standing = outlook.members.borrow().standing(leader.node);
            let response = match standing {
                Standing::Alive => forwarding::ask(&outlook.pool, leader.node).await,
                Standing::Suspect | Standing::Dead => Err("it is unreachable".to_owned()),
            };
            match response {
                Ok(status) => return Ok(status),
                Err(error) => {
                    let mut status = self.own_status().await?;
                    let names = Names::read(&self.client.read_stale()).map_err(|error| error.to_string())?;
                    let reason = format!("the repair coordinator {} does not respond: {error}", leader.node);
                    status.reasons.push(names.in_text(&reason));
                    status.fully_redundant = false;
                    return Ok(status);
                }
            }
        }
        self.own_status().await
    }

    /// The status for an operator: checked against what the nodes respond now, and with advice.
    async fn probed_status(&self) -> Result<Status, String> {
        let outlook = self.outlook.as_ref();
        let (status, probes) = futures::join!(self.status(), Probes::of_alive(outlook));
        let mut status = status?;
        probes.apply(&mut status);
        for (drive, count) in self.own.damaged() {
            status.note_damaged(drive, count);
        }
        let certificates =
            certificates::advise(outlook, self.certificates.ends(), &status.nodes, &probes, self.clock.wall());
        status.advice.extend(certificates);
        status.advice.extend(crate::config::permissions::undecryptable_keys_advice(status.undecryptable_access_keys));
        Ok(status)
    }

    /// A page of the log.
    async fn log(&self, query: &str) -> (StatusCode, Bytes) {
        let asked = match log::Asked::from_query(query) {
            Ok(asked) => asked,
            Err(error) => return json(StatusCode::BAD_REQUEST, &Failure { error }),
        };
        match log::answer::answer(&self.node, &self.client, &asked).await {
            Ok(page) => json(StatusCode::OK, &page),
            Err(error @ LogFault::Question(_)) => json(StatusCode::BAD_REQUEST, &Failure { error: error.to_string() }),
            Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error: error.to_string() }),
        }
    }

    /// A page of buckets.
    async fn buckets(&self, query: &str) -> (StatusCode, Bytes) {
        let after = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "after");
        let after = match after.map(|(_, name)| name).filter(|name| !name.is_empty()).map(BucketName::new).transpose() {
            Ok(after) => after,
            Err(error) => return json(StatusCode::BAD_REQUEST, &Failure { error: error.to_string() }),
        };
        let page = match self.client.read().await {
            Ok(view) => bucket::page(&view, after.as_ref()).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match page {
            Ok(page) => json(StatusCode::OK, &page),
            Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error }),
        }
    }

    /// Forgets a node that is gone for good, as far as that can be done now.
    async fn remove_node(&self, query: &str) -> (StatusCode, Bytes) {
        let of = |name: &str| form_urlencoded::parse(query.as_bytes()).find(|(known, _)| known == name);
        let node = of("node").map(|(_, node)| node).unwrap_or_default();
        let error = match node_removal::remove(self, &node, of("gone").is_some_and(|(_, gone)| gone == "yes")).await {
            Ok(removal) => return json(StatusCode::OK, &removal),
            Err(error) => error,
        };
        let status = match error {
            RemovalError::Find(_) => StatusCode::NOT_FOUND,
            RemovalError::Refused(_) => StatusCode::CONFLICT,
            RemovalError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        json(status, &Failure { error: error.to_string() })
    }

    /// Whether a node can be stopped.
    async fn can_stop(&self, query: &str) -> (StatusCode, Bytes) {
        let asked = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "node");
        match ok_to_stop::judge(self, &asked.map(|(_, node)| node).unwrap_or_default()).await {
            Ok(verdict) => json(StatusCode::OK, &verdict),
            Err(error @ StoppingError::Find(_)) => json(StatusCode::NOT_FOUND, &Failure { error: error.to_string() }),
            Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error: error.to_string() }),
        }
    }

    /// How an audit is doing.
    async fn audit(&self, query: &str) -> (StatusCode, Bytes) {
        let number = |name: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.find(|(found, _)| *found == name)?.1.parse::<u64>().ok()
        };
        let wait = Duration::from_secs(number("wait").unwrap_or(0)).min(log::WAIT_MAX);
        match self.audits.follow(number("id").unwrap_or(0), wait).await {
            Some(begun) => json(StatusCode::OK, &begun),
            None => {
                let error = "there is no such audit: it was begun before this process, or another one since".to_owned();
                json(StatusCode::NOT_FOUND, &Failure { error })
            }
        }
    }

    /// Changes who takes part in the log, or who leads it.
    async fn change_members(&self, query: &str) -> (StatusCode, Bytes) {
        let Some(change) = raft::Change::from_query(query) else {
            let error = "one of lead=, add= and remove= is asked for, with a member's id, or believe=clock".to_owned();
            return json(StatusCode::BAD_REQUEST, &Failure { error });
        };
        match raft::change(&self.node, &self.client, self.outlook.as_ref(), change).await {
            Ok(status) => json(StatusCode::OK, &status),
            Err(error @ ChangeError::Refused(_)) => json(StatusCode::CONFLICT, &Failure { error: error.to_string() }),
            Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error: error.to_string() }),
        }
    }

    async fn take_in(&self, query: &str) -> (StatusCode, Bytes) {
        let failure = |status, error: String| json(status, &Failure { error });
        let Some(newcomers) = &self.newcomers else {
            return failure(
                StatusCode::CONFLICT,
                "this node's drives take no data: its file does not give it the role `storage`".to_owned(),
            );
        };
        let of = |name: &str| {
            let found = form_urlencoded::parse(query.as_bytes()).find(|(known, _)| known == name);
            found.map(|(_, value)| value.into_owned()).filter(|value| !value.is_empty())
        };
        let Some(new) = of("new").map(PathBuf::from).filter(|new| new.is_absolute()) else {
            return failure(StatusCode::BAD_REQUEST, "new: the absolute path of a directory".to_owned());
        };
        match newcomers.take_in(of("old").as_deref(), &new).await {
            Ok(taken) => json(StatusCode::OK, &taken),
            Err(error @ TakeInError::Unavailable(_)) => failure(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
            Err(error) => failure(StatusCode::CONFLICT, in_one_line(&error)),
        }
    }

    /// What the drives of this process say of their engines.
    pub fn engines(&self) -> Vec<(DriveId, Engine)> {
        self.own.opened().iter().map(|drive| (drive.drive(), status::engine::engine(drive))).collect()
    }

    /// The status as this node itself knows it.
    pub async fn own_status(&self) -> Result<Status, String> {
        let view = self.client.read().await.map_err(|error| error.to_string())?;
        let log = self.node.status();
        let (metadata, nodes) = nodes::look(&view, &log, self.outlook.as_ref()).map_err(|error| error.to_string())?;
        let sources = Sources {
            drives: &self.drives,
            open: &self.own.opened(),
            meter: &self.meter,
            throttle: self.pace.throttle(),
            now: self.clock.elapsed(),
            faults_waiting: self.faults.waiting(),
            metadata,
            nodes,
            wall: self.clock.wall(),
        };
        let mut status = status::gather(&view, &sources).map_err(|error| error.to_string())?;
        status.undecryptable_access_keys = self.sealer.count_undecryptable(&view).map_err(|error| error.to_string())?;
        if let Some(covered) = self.client.covered() {
            status.fully_redundant = false;
            status.reasons.insert(0, covered.to_string());
        }
        Ok(status)
    }
}

#[async_trait::async_trait]
impl AdminApi for Admin {
    async fn report_without_quorum(&self) -> Option<Bytes> {
        let outlook = self.outlook.as_ref()?;
        let (node, drives, own, clock) = (&self.node, &*self.drives, &*self.own, &*self.clock);
        let local = LocalState { node, outlook, drives, own, clock, ready: true };
        let lost = async {
            let earliest = tokio::time::sleep(REPORT_AFTER);
            tokio::time::sleep(PROBE_AFTER).await;
            let report = local.report().await;
            earliest.await;
            match report {
                // A majority is there, so an election is probably under way: the read decides.
                Ok(report) if !report.quorum.is_lost() => std::future::pending().await,
                report => report,
            }
        };
        let read = tokio::select! {
            biased;
            read = self.client.read() => read.map(drop).map_err(|_| None),
            report = lost => Err(Some(report)),
        };
        let report = match read.err()? {
            Some(report) => report,
            None => local.report().await,
        };
        Some(report_body(report))
    }

    async fn call(&self, method: &Method, path: &str, query: &str, _body: Bytes) -> (StatusCode, Bytes) {
        match (method, path) {
            (&Method::POST, "drives") => self.take_in(query).await,
            (&Method::GET | &Method::POST, "drain") => match drain::answer(self, method == Method::POST, query).await {
                Ok(plan) => json(StatusCode::OK, &plan),
                Err((status, error)) => json(status, &Failure { error }),
            },
            (&Method::GET, "rebalance") => match rebalance::answer(self, query).await {
                Ok(part) => json(StatusCode::OK, &part),
                Err((status, error)) => json(status, &Failure { error }),
            },
            (&Method::POST, "repair") => match repair::answer(&self.client, query).await {
                Ok(()) => json(StatusCode::OK, &serde_json::json!({ "done": true })),
                Err((status, error)) => json(status, &Failure { error }),
            },
            (&Method::GET, "status") => match self.probed_status().await {
                Ok(status) => json(StatusCode::OK, &status),
                Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error }),
            },
            (&Method::GET, "quarantine") => repair::quarantine::list(self).await,
            (&Method::POST, "quarantine/purge") => repair::quarantine::purge(&self.client, query).await,
            (&Method::GET, "log") => self.log(query).await,
            (&Method::GET, "buckets") => self.buckets(query).await,
            (&Method::GET | &Method::POST, "buckets/limit") => bucket::limit::handle(&self.client, method, query).await,
            (&Method::POST, "buckets/quota") => match bucket::quota::change(&self.client, query).await {
                Ok(bucket) => json(StatusCode::OK, &bucket),
                Err(error) => json(
                    match error {
                        QuotaError::Question(_) => StatusCode::BAD_REQUEST,
                        QuotaError::NoBucket(_) => StatusCode::NOT_FOUND,
                        QuotaError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
                    },
                    &Failure { error: error.to_string() },
                ),
            },
            (&Method::POST, "nodes/remove") => self.remove_node(query).await,
            (&Method::POST, "nodes/zone") => match zone::set(self, query).await {
                Ok(node) => json(StatusCode::OK, &node),
                Err((status, error)) => json(status, &Failure { error }),
            },
            (&Method::GET, "nodes") => match self.own_status().await {
                Ok(status) => {
                    let (outlook, own) = (self.outlook.as_ref(), self.certificates.ends());
                    let found = doctor::examine(outlook, own, &status.nodes, &self.clock).await;
                    json(StatusCode::OK, &found)
                }
                Err(error) => json(StatusCode::SERVICE_UNAVAILABLE, &Failure { error }),
            },
            (&Method::GET, "nodes/can-stop") => self.can_stop(query).await,
            (&Method::GET, "unreadable") => unreadable::ask(self, query).await,
            (&Method::GET | &Method::POST, "secret") => secret::answer(self, method, query).await,
            (_, "profiles" | "profiles/plan" | "profiles/bucket") => profile::answer(self, method, path, query).await,
            (&Method::GET, "placement") => placement::explain(self, query).await,
            (&Method::GET, "scrub") => drive::scrub(self, query, false).await,
            (&Method::POST, "scrub") => drive::scrub(self, query, true).await,
            (&Method::GET, "identify") => drive::identify(self, query).await,
            (&Method::POST, "audit") => {
                let (client, drives, clock) = (self.client.clone(), self.drives.clone(), self.clock.clone());
                match self.audits.begin(Subjects { client, drives, clock }, query == "physical=1") {
                    Ok(begun) => json(StatusCode::ACCEPTED, &begun),
                    Err(error) => json(StatusCode::CONFLICT, &Failure { error }),
                }
            }
            (&Method::GET, "audit") => self.audit(query).await,
            (&Method::GET, "raft") => json(StatusCode::OK, &raft::look(&self.node)),
            (&Method::POST, "raft") => self.change_members(query).await,
            _ => json(StatusCode::NOT_FOUND, &Failure { error: format!("nothing answers {method} {path}") }),
        }
    }
}

/// The body of a 503 response that reports a lost quorum.
pub(crate) fn report_body(report: Result<NoQuorumReport, cairn_state_machine::RowError>) -> Bytes {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    match report {
        Ok(report) => json(status, &report).1,
        Err(error) => refusal(status, format!("no quorum, and the local metadata cannot be read: {error}")).1,
    }
}

/// A refusal as programs read it.
pub(crate) fn refusal(status: StatusCode, error: String) -> (StatusCode, Bytes) {
    json(status, &Failure { error })
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> (StatusCode, Bytes) {
    match serde_json::to_vec_pretty(value) {
        Ok(text) => (status, text.into()),
        Err(error) => {
            tracing::error!(%error, "an answer could not be written as JSON");
            (StatusCode::INTERNAL_SERVER_ERROR, Bytes::from_static(b"{\"error\": \"internal\"}"))
        }
    }
}

/// A query as it is signed: names in order, everything encoded that has a meaning of its own.
pub fn query(pairs: &[(&str, &str)]) -> String {
    assert!(pairs.is_sorted_by(|a, b| a.0 < b.0), "names in order");
    let encode = |text: &str| -> String {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        text.bytes()
            .map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
            .collect()
    };
    pairs.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect::<Vec<_>>().join("&")
}
