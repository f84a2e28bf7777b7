//! A cluster of one node on a simulated disk, network and clock, with the buckets and users of tests/fuzz/samples/fixture.txt.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::DetectorConfig;
use cairn_core::clock::{SimulatedClock, SystemClock};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{BucketId, BucketName, Clock, ClusterId, DriveId, LogIndex, NodeId};
use cairn_events::{TargetError, WebhookSink};
use cairn_gateway::GatewayConfig;
use cairn_journal::WriterMode;
use cairn_metadata::export::{Base, MetadataSource};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;
use cairn_node::environment::Environment;
use cairn_node::peers::MembershipProtocol;
use cairn_node::peers::secret_manager::PeerSecretManager;
use cairn_node::peers::seeds::Seeds;
use cairn_node::start::NodeRuntime;
use cairn_node::start::member::{MemberOptions, Roles};
use cairn_node::start::root_key::RootKeySources;
use cairn_state_machine::rows::bucket::BucketNameRow;
use cairn_state_machine::{Batch, Row};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, Snapshot};
use cairn_test_support::simulated_network::SimulatedNetwork;
use futures::future::BoxFuture;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use super::script::{ROOT, Session, Variables};

pub const CLUSTER: ClusterId = ClusterId(1);
pub const SECRET: [u8; 32] = [7; 32];
pub const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7000);

/// `s3s` checks signatures against the system's clock, so the simulated one must stay close to it.
const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(120);

/// What the node contains after the requests of the fixture.
pub struct Fixture {
    disk: Snapshot,
    pub variables: Variables,
    pub node: NodeId,
    pub voter: u64,
    pub drive: DriveId,
    /// The id of the bucket `data`.
    pub bucket: BucketId,
    pub entries: Vec<Vec<u8>>,
    pub batches: Vec<(LogIndex, Batch)>,
    /// A checkpoint from before the fixture's requests, and the file of its LSM run.
    pub checkpoint: (Base, Bytes),
}

// It is built on its own thread, because it may be first used inside a runtime.
pub static FIXTURE: LazyLock<Fixture> =
    LazyLock::new(|| std::thread::spawn(|| super::simulate(Fixture::build())).join().unwrap());

impl Fixture {
    async fn build() -> Self {
        let disk = FaultyFs::new(0, FaultPlan::default());
        let server = Server::start(&disk, true).await;
        let metadata = server.node.metadata().clone();
        metadata.request_checkpoint();
        sleep(Duration::from_secs(1)).await;
        let export = metadata.export(1 << 20);
        let checkpoint = (export.base().clone(), export.piece(export.base().runs[0], 0).await.unwrap().bytes);
        let mut session = Session { server: &server, variables: super::identity::key_set_variable() };
        for request in super::split(&super::sample_file("fixture")[0], super::SEPARATOR) {
            let response = session.send(request).await.unwrap();
            assert!(response.status < 300, "{}: {}", request.escape_ascii(), response.text);
        }
        let variables = session.variables;
        let frames = metadata.applied_entries(LogIndex(0), &metadata.applied_point(), 1 << 20).await.unwrap().frames;
        let entries: Vec<Vec<u8>> = frames.into_iter().map(Into::into).collect();
        let batches = (0..).zip(&entries).filter(|(_, entry)| entry[1] == 1);
        let batches = batches.map(|(index, entry)| (LogIndex(index), Batch::decode(&entry[18..]).unwrap())).collect();
        let bucket = BucketNameRow::get(&metadata.local_rows(), &BucketName::new("data").unwrap()).unwrap().unwrap().id;
        let (node, voter, drive) = (server.node.node(), metadata.status().voter, server.node.drives().ids()[0]);
        drop((export, metadata));
        server.node.stop().await.unwrap();
        Self { disk: disk.snapshot(), variables, node, voter, drive, bucket, entries, batches, checkpoint }
    }
}

pub struct Server {
    pub node: NodeRuntime,
    pub network: SimulatedNetwork,
    pub clock: Arc<dyn Clock>,
    /// The Raft term and the log index of the last change, as of the server's start.
    initial: (u64, LogIndex),
    /// The term and the last change after the latest input whose changes were kept.
    kept: Cell<Option<(u64, LogIndex)>>,
}

type Started = (Runtime, Box<Server>);

thread_local! {
    /// The server for the next input. It is `ManuallyDrop`, because a runtime cannot be dropped while its thread exits.
    static IDLE: RefCell<Option<ManuallyDrop<Started>>> = const { RefCell::new(None) };
}

/// Whether the next input would see the changes of an earlier one.
pub fn has_kept_changes() -> bool {
    IDLE.with_borrow(|idle| idle.as_ref().is_some_and(|started| started.1.kept.get().is_some()))
}

/// Makes the next input start from the fixture.
pub fn discard() {
    drop(IDLE.take().map(ManuallyDrop::into_inner));
}

/// Runs one input. If the input changes the server without calling [`Server::keep_changes`], the next input starts from the
/// fixture.
pub fn with_server<T>(input: impl AsyncFnOnce(&Server) -> T) -> T {
    let (runtime, server) = IDLE.take().map(ManuallyDrop::into_inner).unwrap_or_else(|| {
        let (runtime, disk) =
            (super::runtime(), FaultyFs::from_snapshot(0, FaultPlan::default(), FIXTURE.disk.clone()));
        let server = runtime.block_on(Box::pin(Server::start(&disk, false)));
        (runtime, server)
    });
    let (result, server) = runtime.block_on(Box::pin(async {
        let result = input(&server).await;
        let drift = server.clock.wall().0.abs_diff(SystemClock::start().wall().0);
        let is_reusable = Duration::from_millis(drift) < CLOCK_DRIFT_MAX && !server.has_changed();
        (result, (is_reusable && server.node.gateway().ready().await.is_ok()).then_some(server))
    }));
    IDLE.set(server.map(|server| ManuallyDrop::new((runtime, server))));
    result
}

impl Server {
    async fn start(disk: &FaultyFs, form: bool) -> Box<Self> {
        let (network, entropy) = (SimulatedNetwork::new(0), SeededEntropy::new(form.into()));
        let clock: Arc<dyn Clock> = SimulatedClock::at(SystemClock::start().wall());
        let env = Environment {
            imports: Default::default(),
            faults: Default::default(),
            state_dir: None,
            files: disk.shared(),
            index_cache_mib: None,
            memory: cairn_node::memory::MemoryPlan::standard(),
            clock: clock.clone(),
            entropy: entropy.clone(),
            writer_mode: WriterMode::Task,
            jobs: Default::default(),
            log_retention: Default::default(),
            backup: cairn_backup::BackupConfig { interval: Duration::from_secs(86_400), ..Default::default() },
            webhooks: Some(Arc::new(Webhook)),
            s3_transport: Some(Arc::new(super::remote::Remote)),
            coding_pool: None,
            host: Default::default(),
            is_temporary: false,
        };
        let secret = ClusterSecret::from_bytes(SECRET);
        let root = Credentials { access_key: ROOT.0.into(), secret_key: ROOT.1.into() };
        let options = MemberOptions {
            dirs: vec![super::dir()],
            metadata_drives: Default::default(),
            witness_dir: None,
            cluster: CLUSTER,
            peer_secrets: PeerSecretManager::new(&ClusterFile::new(CLUSTER, secret.clone()), None, entropy),
            secret,
            form,
            listen: ADDRESS,
            advertised: ADDRESS,
            seeds: Seeds::fixed([ADDRESS]),
            expected_nodes: 0,
            s3: None,
            tls: false,
            zone: String::new(),
            roles: Roles::ALL,
            detector_config: DetectorConfig::new(Duration::from_millis(500), Duration::from_secs(900)),
            sessions: Default::default(),
            state_machine_version: cairn_state_machine::STATE_MACHINE_VERSION,
            protocol: MembershipProtocol::Heartbeats,
            startup: Arc::default(),
            network: network.endpoint(ADDRESS.ip()),
            root_key: RootKeySources { from_env: Some(root), ..Default::default() },
        };
        let master_keys = cairn_objects::MasterKeys::parse(super::identity::MASTER_KEYS).unwrap();
        let gateway = GatewayConfig { master_keys, domains: vec!["s3.test".into()], ..Default::default() };
        let node = NodeRuntime::join(env, options, cairn_repair::RepairConfig::for_dev(), gateway).await.unwrap();
        // Wait until the background daemons have acquired their leases.
        sleep(Duration::from_secs(1)).await;
        Box::new(Self { initial: position(&node), kept: Cell::new(None), node, network, clock })
    }

    pub fn keep_changes(&self) {
        self.kept.set(Some(position(&self.node)));
    }

    /// Whether the current input has changed the metadata.
    pub fn has_changed(&self) -> bool {
        position(&self.node) != self.kept.get().unwrap_or(self.initial)
    }
}

fn position(node: &NodeRuntime) -> (u64, LogIndex) {
    (node.metadata().status().term, node.metadata().applied_point().last_change)
}

#[derive(Debug)]
struct Webhook;

impl WebhookSink for Webhook {
    fn post(&self, document: String) -> BoxFuture<'_, Result<(), TargetError>> {
        serde_json::from_str::<serde_json::Value>(&document).expect("an event is valid JSON");
        Box::pin(async { Ok(()) })
    }
}
