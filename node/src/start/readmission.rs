//! Waits for a new member id on a node that cannot use its log, and meanwhile offers what it can read of that log to a recovery.
//!
//! For example, a voter that has lost one of two drives and has no witness cannot write its log, but can still read it. That log
//! may be the newest one in the cluster.

use std::time::Duration;

use cairn_storage_node::MemberRecord;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::drives::locked::LockedDrives;
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::peers::PeerNetwork;
use crate::peers::recovery::InactiveLog;
use crate::peers::registration::RegistrationRequest;
use crate::start::failure::StartFailure;
use crate::start::member_id::register;

/// How long a node with an unusable log tries to obtain a new member id before it inspects its drives again.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before the unusable log is opened and offered to a recovery. A quorum usually admits the node sooner, which saves
/// replaying a log that is about to be deleted.
const OFFER_DELAY: Duration = Duration::from_secs(2);

/// Returns `None` if no quorum has admitted the node in time. The log is closed again in either case.
pub(super) async fn wait(
    env: &Environment,
    locked: &LockedDrives,
    record: MemberRecord,
    peers: &PeerNetwork,
    request: &RegistrationRequest,
) -> Result<Option<u64>, StartFailure> {
    let recovery = &peers.recovery;
    let decided = CancellationToken::new();
    let expired = CancellationToken::new();
    recovery.set_inactive_log(InactiveLog::Opening);
    let registering = async {
        let member = expired.run_until_cancelled(recovery.unless_superseded(register(peers, request))).await;
        decided.cancel();
        member
    };
    let offering = async {
        if timeout(OFFER_DELAY, decided.cancelled()).await.is_ok() {
            return;
        }
        let store = MetadataStore::open_alone(env, locked, record).await.unwrap_or_else(|error| {
            let error = anyhow::Error::from(error);
            tracing::info!(error = format!("{error:#}"), "this node has no log to offer to a recovery");
            None
        });
        recovery
            .set_inactive_log(store.as_ref().map_or(InactiveLog::Absent, |it| InactiveLog::Readable(it.node.clone())));
        while timeout(READMISSION_TIMEOUT, decided.cancelled()).await.is_err() && recovery.is_exporting() {}
        expired.cancel();
        // Report the log as opening while the caller retries it, so that a recovery does not conclude that there is none.
        recovery.set_inactive_log(InactiveLog::Opening);
        if let Some(store) = store
            && let Err(error) = store.stop().await
        {
            tracing::warn!(error = format!("{error:#}"), "cannot close this node's unusable log cleanly");
        }
    };
    let (member, ()) = futures::future::join(registering, offering).await;
    Ok(member.transpose()?.transpose()?)
}
