//! Test support: a gateway on a loopback port, with a real metadata voter and in-memory drives.

pub mod client;
mod history;
pub mod metadata;
pub mod signer;
pub mod signer_v2;

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::{SeededEntropy, SystemEntropy};
use cairn_core::units::MIB;
use cairn_core::{BucketName, ChunkStore as _, ClusterId, DriveId, Geometry, NodeId, WallTime};
use cairn_erasure::CodingPool;
use cairn_gateway::{AdminApi, Gateway, GatewayConfig, GatewayDeps};
use cairn_iam::SecretCipher;
use cairn_metadata::{Client, query};
use cairn_state_machine::operation::{IdentityChange, NewDrive, ProfileChange};
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, Row, RowSource, Table};
use cairn_test_support::memory_drives::{DriveFault, FaultLog, MemoryDrives};
use md5::{Digest as _, Md5};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub const ACCESS_KEY: &str = "AKIDEXAMPLE";
pub const SECRET_KEY: &str = "the secret of the root key";
pub const OTHER_ACCOUNT: EntityId = EntityId(111_122_223_333);
/// The root key of [`OTHER_ACCOUNT`].
pub const OTHER_KEY: &str = "AKIDOTHER";
pub const OTHER_SECRET: &str = "the secret of a key that is not root";
pub const CLUSTER_SECRET: [u8; 32] = [7; 32];
const NODE: NodeId = NodeId(1);

pub fn md5(body: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(Md5::digest(body))
}

pub fn add_other_key(encrypted_secret: Vec<u8>) -> IdentityChange {
    let (id, encrypted_secret) = (OTHER_KEY.into(), encrypted_secret.into());
    IdentityChange::AddKey {
        id,
        owner: OTHER_ACCOUNT,
        encrypted_secret,
        expires: None,
        created: WallTime(0),
        policy: None,
    }
}

pub struct Server {
    pub address: SocketAddr,
    pub gateway: Arc<Gateway>,
    pub metadata: Client,
    pub drives: MemoryDrives,
    pub faults: Arc<FaultLog>,
    pub http: client::HttpClient,
    stop: Option<oneshot::Sender<()>>,
    running: Option<JoinHandle<usize>>,
    pub voter: metadata::TestVoter,
}

struct EchoAdminApi;

#[async_trait::async_trait]
impl AdminApi for EchoAdminApi {
    fn permission(&self, _: &http::Method, _: &str) -> cairn_gateway::AdminPermission {
        cairn_gateway::AdminPermission::Cluster("cairn:Echo")
    }

    async fn call(&self, request: http::Request<Bytes>) -> http::Response<Bytes> {
        let (method, uri, body) = (request.method(), request.uri(), request.body());
        let (path, query) = (&uri.path()[cairn_gateway::ADMIN_PREFIX.len()..], uri.query().unwrap_or_default());
        assert_ne!(path, "panic", "a test requested this panic");
        let text = format!(r#"{{"request": "{method} {path}?{query}", "bytes": {}}}"#, body.len());
        http::Response::builder().header("content-type", "application/json").body(text.into()).unwrap()
    }
}

impl Server {
    pub async fn start() -> Self {
        Self::with_config(6, GatewayConfig { memory_bytes_max: 64 * MIB, ..GatewayConfig::default() }).await
    }

    pub async fn with_bucket(self) -> Self {
        self.http.put("/bucket", "").await.ok();
        self
    }

    pub async fn with_config(drive_count: usize, config: GatewayConfig) -> Self {
        Self::at_version(cairn_state_machine::STATE_MACHINE_VERSION, drive_count, config).await
    }

    pub async fn at_version(version: u8, drive_count: usize, config: GatewayConfig) -> Self {
        let drives = MemoryDrives::new(drive_count);
        let cipher = SecretCipher::new(&CLUSTER_SECRET);
        let entropy = SeededEntropy::new(1);
        let encrypt = |id: &str, secret: &str| cipher.encrypt(id, secret, &*entropy).unwrap();
        let form = Operation::Bootstrap {
            cluster: ClusterId(5),
            node: NODE,
            zone: String::new(),
            drives: drives
                .drives
                .ids()
                .into_iter()
                .map(|id| NewDrive { id, weight: 1, label: String::new() })
                .collect(),
            standard: Geometry::standard_for(drive_count),
            access_key: ACCESS_KEY.into(),
            encrypted_secret: encrypt(ACCESS_KEY, SECRET_KEY).into(),
            voter: 1,
        };
        let account = Box::new(Entity::new(OTHER_ACCOUNT, "other", Detail::Account));
        let other = Operation::Identity(vec![
            IdentityChange::Create(OTHER_ACCOUNT, account, WallTime(0)),
            add_other_key(encrypt(OTHER_KEY, OTHER_SECRET)),
        ]);
        let (metadata, voter) = metadata::start(NODE, form, version).await;
        metadata.propose(vec![other]).await.unwrap();
        let faults = Arc::new(FaultLog::default());
        let deps = GatewayDeps {
            cluster: ClusterId(5),
            node: NODE,
            secret: CLUSTER_SECRET,
            client: metadata.clone(),
            drives: Arc::clone(&drives.drives),
            pool: CodingPool::per_core(),
            faults: faults.clone(),
            admin: Arc::new(EchoAdminApi),
            directory: Arc::new(cairn_identity::Directory::new(
                metadata.clone(),
                &CLUSTER_SECRET,
                SystemClock::start(),
                SystemEntropy::shared(),
                cairn_objects::transfer::charge,
            )),
            clock: SystemClock::start(),
            entropy: SystemEntropy::shared(),
        };
        let gateway = Arc::new(Gateway::new(config, deps).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let serving = Arc::clone(&gateway);
        let running = tokio::spawn(async move {
            serving
                .serve(listener, async {
                    let _ = stopped.await;
                })
                .await
        });
        let http = client::HttpClient::new(address);
        Self { address, gateway, metadata, drives, faults, http, stop: Some(stop), running: Some(running), voter }
    }

    /// Stops the server and returns the number of connections that were closed forcibly.
    pub async fn stop(&mut self) -> usize {
        drop(self.stop.take());
        self.running.take().unwrap().await.unwrap()
    }

    #[track_caller]
    pub fn check_invariants(&self) {
        let violations = cairn_invariants::check(&self.metadata.read_stale()).unwrap();
        assert!(violations.is_empty(), "{violations:#?}");
    }

    /// The content of every chunk, tables of contents included.
    pub async fn chunk_contents(&self) -> Vec<Vec<u8>> {
        let mut contents = Vec::new();
        for drive in self.drives.drives.ids().into_iter().map(|id| self.drives.drive(id)) {
            for name in drive.names() {
                let length = drive.header(name).await.unwrap().length();
                contents.push(drive.get(name, 0..length).await.unwrap().into_blocks().to_vec());
            }
        }
        contents
    }

    pub fn count_rows(&self, table: Table) -> usize {
        let mut rows = 0;
        let counted = self.metadata.read_stale().scan(&[table as u8], Some(&[table as u8 + 1]), &mut |_, _| {
            rows += 1;
            ControlFlow::Continue(())
        });
        counted.unwrap();
        rows
    }

    pub fn count_stripes(&self, geometry: &str) -> usize {
        let geometry: Geometry = geometry.parse().unwrap();
        let mut stripes = 0;
        let counted = StripeRow::scan(&self.metadata.read_stale(), &[Table::Stripe as u8], |_, row| {
            stripes += usize::from(row.shape.geometry == geometry);
            ControlFlow::Continue(())
        });
        counted.unwrap();
        stripes
    }

    /// Adds a storage class. Only one can be added.
    pub async fn add_class(&self, class: &str, geometry: &str) -> ProfileId {
        let id = ProfileId(1);
        let (class, geometry) = (class.to_owned(), geometry.parse().unwrap());
        let added = ProfileChange::Put { id, class, geometry, from: None, allow_lower_redundancy: false, domain: None };
        assert_eq!(self.metadata.propose(vec![Operation::Profile(added)]).await.unwrap(), [Outcome::Done]);
        id
    }

    /// Sets the profile for new objects of a bucket that specify no storage class.
    pub async fn set_bucket_profile(&self, bucket: &str, profile: ProfileId) {
        let name = BucketName::new(bucket).unwrap();
        let (id, _) = query::bucket_by_name(&self.metadata.read_stale(), &name).unwrap().unwrap();
        let config = BucketConfig::Profile(BucketProfile { profile, reencoded: false, allow_lower_redundancy: true });
        let operation = Operation::PutBucketConfig { id, config };
        assert_eq!(self.metadata.propose(vec![operation]).await.unwrap(), [Outcome::Done]);
    }

    /// Sets or clears a fault on drives, which are numbered from 1.
    pub fn set_drive_fault(
        &self,
        numbers: impl IntoIterator<Item = u64>,
        fault: impl Into<Option<DriveFault>> + Clone,
    ) {
        for number in numbers {
            self.drives.drive(DriveId(number)).set_fault(fault.clone().into());
        }
    }
}
