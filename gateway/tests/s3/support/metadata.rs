//! A real metadata voter whose log is on three of four simulated drives.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::units::MIB;
use cairn_core::{ClusterId, DriveId, Entropy, NodeId};
use cairn_journal::FileSystem as _;
use cairn_journal::files::faulty::{FaultPlan, FaultyFs};
use cairn_lsm::{BTreeMemtableFactory, LsmOptions, LsmSizes};
use cairn_metadata::{BlockingMode, Client, MetadataConfig, MetadataNode, StartError};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, VoterId, WriterMode};
use cairn_state_machine::Operation;
use cairn_state_machine::rows::session::SessionKind;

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
pub async fn start(node: NodeId, form: Operation) -> (Client, TestVoter) {
    let Operation::Bootstrap { cluster, .. } = &form else { panic!("the bootstrap operation must be Form") };
    let cluster: ClusterId = *cluster;
    let faulty = FaultyFs::new(1, FaultPlan::default());
    let files = faulty.shared();
    for drive in 0..LOG_DRIVES {
        files.create_dir_all(&dir(drive).join("runs")).unwrap();
    }
    let clock = SystemClock::start();
    let entropy: Arc<dyn Entropy> = SeededEntropy::new(2);
    let drives =
        (0..LOG_DRIVES).map(|n| LogDrive { id: DriveId(100 + n), dir: dir(n), files: files.clone() }).collect();
    let identity = LogIdentity { cluster, node, voter: VoterId(1) };
    let mut options = Options::new(clock.clone());
    options.copies_wanted = 3;
    options.segment_bytes = 16 * MIB;
    let (log, recovered) = OpLog::open(drives, identity, options, entropy.clone(), WriterMode::Task).await.unwrap();
    let rows = LsmOptions {
        files,
        memtable_factory: Arc::new(BTreeMemtableFactory),
        entropy: entropy.clone(),
        sizes: LsmSizes::default(),
    };
    let runs = (0..LOG_DRIVES).map(|drive| dir(drive).join("runs")).collect();
    let mut config = MetadataConfig::new(node, 1, runs, 3);
    config.blocking = BlockingMode::Inline;
    let voter = MetadataNode::start(config, log, recovered, rows, clock, entropy).await.unwrap();
    assert!(matches!(voter.ready().await, Err(StartError::NotBootstrapped)));
    voter.bootstrap(form).await.unwrap();
    voter.ready().await.unwrap();
    let client = voter.client(SessionKind::Gateway).await.unwrap();
    (client, TestVoter { node: voter, files: faulty })
}
