//! A complete node on a simulated disk, because the admin API and migrations are not part of the gateway.

use std::path::Path;
use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{BucketId, BucketName, ClusterId};
use cairn_gateway::{Gateway, GatewayConfig};
use cairn_journal::WriterMode;
use cairn_metadata::{Client, query};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;
use cairn_node::drives::dev_layout;
use cairn_node::environment::Environment;
use cairn_node::memory::MemoryPlan;
use cairn_node::start::root_key::RootKeySources;
use cairn_node::start::{NodeRuntime, ServerHandle};
use cairn_s3_client::S3Transport;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::support::client::HttpClient;
use crate::support::{ACCESS_KEY, CLUSTER_SECRET, SECRET_KEY};

pub struct Node {
    pub http: HttpClient,
    pub gateway: Gateway,
    pub metadata: Client,
    _serving: ServerHandle,
    _runtime: NodeRuntime,
}

impl Node {
    pub async fn start(s3_transport: Arc<dyn S3Transport>) -> Self {
        let env = Environment {
            imports: Default::default(),
            faults: Default::default(),
            state_dir: None,
            files: FaultyFs::new(0, FaultPlan::default()).shared(),
            index_cache_mib: None,
            memory: MemoryPlan::standard(),
            clock: SystemClock::start(),
            entropy: SystemEntropy::shared(),
            writer_mode: WriterMode::Task,
            jobs: Default::default(),
            log_retention: Default::default(),
            backup: Default::default(),
            webhooks: None,
            s3_transport: Some(s3_transport),
            coding_pool: None,
            host: Default::default(),
            is_temporary: false,
        };
        let dir = Path::new("/model");
        let plan = dev_layout::plan(&*env.files, dir, Some(1)).unwrap();
        let cluster = ClusterFile::new(ClusterId(1), ClusterSecret::from_bytes(CLUSTER_SECRET));
        let root = Credentials { access_key: ACCESS_KEY.into(), secret_key: SECRET_KEY.into() };
        let root = RootKeySources { from_env: Some(root), ..RootKeySources::default() };
        let starting =
            NodeRuntime::start_dev(env, dir, &plan, &cluster, root, Default::default(), GatewayConfig::default());
        let runtime = starting.await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self {
            http: HttpClient::new(listener.local_addr().unwrap()),
            gateway: runtime.gateway().clone(),
            metadata: runtime.client().clone(),
            _serving: runtime.serve(listener),
            _runtime: runtime,
        }
    }

    /// Posts to the admin API as the root.
    pub async fn administer(&self, path: &str, body: Value) {
        self.http.request("POST", &format!("/.cairn/v1/{path}")).body(body.to_string()).send().await.ok();
    }

    pub fn id_of(&self, bucket: &str) -> BucketId {
        query::bucket_by_name(&self.metadata.read_stale(), &BucketName::new(bucket).unwrap()).unwrap().unwrap().0
    }

    pub fn check_invariants(&self) {
        let violations = cairn_invariants::check(&self.metadata.read_stale()).unwrap();
        assert!(violations.is_empty(), "{violations:#?}");
    }
}
