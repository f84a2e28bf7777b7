//! The state that is shared by the requests that change or verify a backup, and the check before a backup is disabled.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::backup::{self as api, BackupRequest};
use cairn_admin_api::api::verdict::FindingKind;
use cairn_admin_api::format::backup::name;
use cairn_backup::Repository;
use cairn_offsite::RelocationCheck;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use tokio::time::Instant;

use super::BackupAccess;
use super::verify::Verifications;
use crate::api_error::{Result, commit, conflict};
use crate::status::StatusService;
use crate::status::nodes::NodeDirectory;

const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
const SCAN_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct BackupService {
    pub status: Arc<StatusService>,
    pub access: Arc<BackupAccess>,
    pub nodes: Arc<NodeDirectory>,
    pub verifications: Verifications,
    pub relocation: tokio::sync::Mutex<RelocationCheck>,
}

impl BackupService {
    /// An enabled backup, and its row.
    pub async fn open(&self, target: api::BackupTarget) -> Result<(Repository, BackupRow)> {
        let key = match target {
            api::BackupTarget::Drives => BackupTarget::Drives,
            api::BackupTarget::External => BackupTarget::External,
        };
        let row = BackupRow::of(&self.nodes.client.read().await?, key)?;
        let repository = match &row.destination {
            _ if !row.enabled => return Err(conflict(format_args!("the {} is not enabled", name(target)))),
            Some(destination) => self.access.external(destination).map_err(conflict)?,
            None => self.access.on_drives.clone(),
        };
        Ok((repository, row))
    }

    /// If the external backup may have the only copy of some data, returns the reason and the remedy.
    pub async fn sole_copy(&self) -> Result<Option<&'static str>> {
        let totals = CopyLedgerRow::read(&self.nodes.client.read().await?)?.totals;
        if totals.remote_bytes > 0 {
            return Ok(Some(
                "it has the only copy of the data in remote storage classes: delete those objects, or move them back with a lifecycle transition to STANDARD. Noncurrent versions and forks need their own rules, and data that only history or a snapshot keeps must expire first",
            ));
        }
        if totals.live_bytes == 0 {
            return Ok(None);
        }
        Ok(self.drives_may_lack_data().await?.then_some("it may have the only copy of some data: wait until `cairn status` shows that the drives have it all, and see `cairn unreadable`"))
    }

    /// Whether some data may be unreadable from the drives. Only a finished reconciliation scan can rule that out, so this waits
    /// for one, and returns `true` if none finishes in time.
    pub async fn drives_may_lack_data(&self) -> Result<bool> {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        loop {
            let verdict = self.status.cluster().await?.verdict();
            let is_unchecked = verdict.findings.iter().any(|finding| finding.kind == FindingKind::Unchecked);
            if !is_unchecked || Instant::now() >= deadline {
                return Ok(is_unchecked || verdict.data.drives < Some(0));
            }
            tokio::time::sleep(SCAN_POLL_INTERVAL).await;
        }
    }

    pub async fn change(&self, change: BackupChange) -> Result<Empty> {
        commit(&self.nodes.client, vec![Operation::Backup(change)]).await.map(|()| Empty {})
    }
}

pub async fn disable(service: Arc<BackupService>, BackupRequest { target }: BackupRequest) -> Result<Empty> {
    let change = match target {
        api::BackupTarget::Drives => BackupChange::SetDrives(false),
        api::BackupTarget::External => {
            if let Some(reason) = service.sole_copy().await? {
                return Err(conflict(format_args!("the external backup cannot be disabled, because {reason}")));
            }
            BackupChange::SetExternal(None)
        }
    };
    service.change(change).await
}
