//! A real metadata voter whose log is on three of four simulated drives.

use std::path::{Path, PathBuf};

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::units::MIB;
use cairn_core::{ClusterId, NodeId};
use cairn_journal::FileSystem as _;
use cairn_metadata::fixture::VoterFixture;
use cairn_metadata::{BlockingMode, Client, MetadataNode, StartError};
use cairn_oplog::{LogIdentity, VoterId};
use cairn_state_machine::Operation;
use cairn_state_machine::rows::session::SessionKind;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

/// The voter and its filesystem, which must outlive the client.
pub struct TestVoter {
    node: MetadataNode,
    files: FaultyFs,
}

impl TestVoter {
    /// The content of every file on the drives: the log and the runs.
    pub fn file_contents(&self) -> Vec<Vec<u8>> {
        let (mut contents, mut dirs) = (Vec::new(), Vec::from_iter((0..LOG_DRIVES).map(dir)));
        while let Some(dir) = dirs.pop() {
            for entry in self.files.list(&dir).unwrap() {
                if entry.is_dir {
                    dirs.push(dir.join(entry.name));
                } else {
                    let file = self.files.open(&dir.join(entry.name)).unwrap();
                    let mut bytes = vec![0; file.len().unwrap() as usize];
                    file.read_exact_at(&mut bytes, 0).unwrap();
                    contents.push(bytes);
                }
            }
        }
        contents
    }

    /// Stops the log. Local rows remain readable.
    pub async fn stop_log(&self) {
        self.node.clone().close().await.unwrap();
    }
}

const LOG_DRIVES: u64 = 4;

fn dir(drive: u64) -> PathBuf {
    PathBuf::from(format!("/d{drive}"))
}

/// Bootstraps a cluster and opens a gateway session.
pub async fn start(node: NodeId, form: Operation, version: u8) -> (Client, TestVoter) {
    let Operation::Bootstrap { cluster, .. } = &form else { panic!("the bootstrap operation must be Form") };
    let cluster: ClusterId = *cluster;
    let faulty = FaultyFs::new(1, FaultPlan::default());
    let identity = LogIdentity { cluster, node, voter: VoterId(1) };
    let clock = SystemClock::start();
    let mut fixture =
        VoterFixture::new(identity, faulty.shared(), Path::new("/"), LOG_DRIVES, 3, clock, SeededEntropy::new(2));
    fixture.log.segment_bytes = 16 * MIB;
    fixture.config.blocking = BlockingMode::Inline;
    fixture.config.version_max = version;
    fixture.create_directories().unwrap();
    let (voter, _) = fixture.start().await.unwrap();
    assert!(matches!(voter.ready().await, Err(StartError::NotBootstrapped)));
    voter.bootstrap(form).await.unwrap();
    voter.ready().await.unwrap();
    let client = voter.client(SessionKind::Gateway).await.unwrap();
    (client, TestVoter { node: voter, files: faulty })
}
