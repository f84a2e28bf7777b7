//! A single voter on real files for the benchmarks, with its log in several directories on one device.

use std::path::Path;
use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{BucketId, BucketName, ClusterId, DriveId, Geometry, NodeId, ObjectKey, SessionId};
use cairn_journal::files::FileSystem;
use cairn_journal::files::real::RealFs;
use cairn_lsm::LsmOptions;
use cairn_metadata::fixture::VoterFixture;
use cairn_metadata::{Client, MetadataConfig, MetadataNode, StartError};
use cairn_oplog::{LogIdentity, OpLog, VoterId, WriterMode};
use cairn_state_machine::operation::{Conditions, NewContent, NewDrive, NewExtent};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Operation, Outcome};

#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

/// The default number of copies of the log and the runs.
pub const COPIES: usize = 3;

/// The same flush threshold as the server.
pub const MEMTABLE_BYTES: u64 = 16 << 20;

/// Starts the voter in `dir`, bootstrapping it on the first start.
pub async fn start(dir: &Path, memtable_bytes: u64, copies: usize) -> (MetadataNode, OpLog) {
    start_on(RealFs::shared(), dir, copies, |config, _| config.flush.memtable_bytes = memtable_bytes).await
}

/// Like [`start`], on any filesystem and with any configuration.
pub async fn start_on(
    files: Arc<dyn FileSystem>,
    dir: &Path,
    copies: usize,
    configure: impl FnOnce(&mut MetadataConfig, &mut LsmOptions),
) -> (MetadataNode, OpLog) {
    let node = NodeId(1);
    let mut fixture = fixture(files, dir, node, 1, copies);
    configure(&mut fixture.config, &mut fixture.rows);
    let (metadata, log) = fixture.start().await.expect("the node starts");
    if let Err(StartError::NotBootstrapped) = metadata.ready().await {
        metadata.bootstrap(bootstrap(node, 1)).await.expect("bootstrap succeeds");
        metadata.ready().await.expect("the node is ready");
    }
    (metadata, log)
}

/// A member with one drive for each copy.
pub fn fixture(files: Arc<dyn FileSystem>, dir: &Path, node: NodeId, member: u64, copies: usize) -> VoterFixture {
    let identity = LogIdentity { cluster: ClusterId(1), node, voter: VoterId(member) };
    let clock = SystemClock::start();
    let mut fixture = VoterFixture::new(identity, files, dir, copies as u64, copies, clock, SystemEntropy::shared());
    fixture.log_writer = WriterMode::Thread;
    fixture.create_directories().expect("the directory is writable");
    fixture
}

/// A cluster of six drives and one voter.
pub fn bootstrap(node: NodeId, voter: u64) -> Operation {
    Operation::Bootstrap {
        cluster: ClusterId(1),
        node,
        zone: String::new(),
        drives: (0..6).map(|n| NewDrive { id: DriveId(n), weight: 1, label: String::new() }).collect(),
        standard: Geometry::standard_for(6),
        access_key: "root".into(),
        encrypted_secret: vec![1].into(),
        voter,
    }
}

pub async fn bucket(client: &Client, name: &str) -> BucketId {
    let name = BucketName::new(name).expect("a name");
    let create = Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None };
    match client.propose(vec![create]).await.expect("a response")[..] {
        [Outcome::BucketCreated(bucket)] => bucket,
        ref other => panic!("{other:?}"),
    }
}

pub fn put(bucket: BucketId, key: &str, extent: NewExtent, session: SessionId) -> Operation {
    Operation::PutObject {
        bucket,
        key: ObjectKey::new(key).expect("a key"),
        attributes: Attributes::new(u64::from(extent.length), Etag { md5: [7; 16], parts: None }),
        content: NewContent::Extents(vec![extent]),
        conditions: Conditions::default(),
        session,
    }
}
