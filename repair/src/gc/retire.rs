//! Retires unreferenced metadata in bounded steps: manifests page by page, and completed or aborted uploads a few parts
//! at a time.
//!
//! ```text
//! rows --plan--> steps --proposed one at a time--> rejected steps are planned again from the current rows
//! ```
//!
//! Steps are safe to repeat, even from two daemons: each either names the page that it expects or takes whatever comes
//! next.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_metadata::Client;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestRow, RetirementRow};
use cairn_state_machine::rows::upload::{UploadId, UploadRetirementRow};
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};

use crate::error::RepairError;
use crate::scan::scan_table;

/// Maximum number of steps per plan. It is large because making a plan is costly: the scan must first skip the tombstones of the
/// rows that earlier plans have deleted.
pub const STEPS_MAX: usize = 256;

/// Steps per upload in one plan: enough for 10,000 short parts.
pub const UPLOAD_STEPS: usize = 8;

/// Executes one plan and returns the number of steps applied. Zero means that nothing is left.
///
/// Each step is proposed alone. Applying a page of 128 large extents blocks all writers for a few milliseconds: with eight
/// pages per entry, the p99 latency of 64 small writers was seven times the baseline (`cargo measure -p cairn-metadata
/// --bench long`).
pub async fn retire(client: &Client) -> Result<u64, RepairError> {
    let view = client.read().await?;
    let steps = plan(&view)?;
    drop(view);
    let mut taken = 0;
    // The manifests and uploads with a rejected step, whose later steps wait for the next plan. That happens if a page needs more
    // than one operation, so that the step for the next page comes too early.
    let mut halted = BTreeSet::new();
    for step in steps {
        if halted.contains(&step.target()) {
            continue;
        }
        if client.propose_one(step.operation()).await? == Outcome::Done {
            taken += 1;
        } else {
            halted.insert(step.target());
        }
    }
    Ok(taken)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Manifest(ManifestId),
    Upload(UploadId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Page { manifest: ManifestId, page: u32 },
    Parts { upload: UploadId },
}

impl Step {
    fn operation(self) -> Operation {
        match self {
            Self::Page { manifest, page } => Operation::RetirePage { manifest, page },
            Self::Parts { upload } => Operation::RetireUpload { upload },
        }
    }

    fn target(self) -> Target {
        match self {
            Self::Page { manifest, .. } => Target::Manifest(manifest),
            Self::Parts { upload } => Target::Upload(upload),
        }
    }
}

/// Plans the next steps, oldest first. Uploads come before manifests, because retiring their parts may release
/// manifests.
pub fn plan(rows: &impl RowSource) -> Result<Vec<Step>, RowError> {
    let mut steps = Vec::new();
    let flow =
        |steps: &[Step]| if steps.len() < STEPS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
    let uploads = &[Table::UploadRetirement as u8];
    scan_table::<UploadRetirementRow>(rows, Table::UploadRetirement, uploads, &mut |key, _| {
        let upload = UploadRetirementRow::parse_key(key)?;
        steps.extend([Step::Parts { upload }; UPLOAD_STEPS]);
        Ok(flow(&steps))
    })?;
    if flow(&steps).is_break() {
        return Ok(steps);
    }
    scan_table::<RetirementRow>(rows, Table::Retirement, &[Table::Retirement as u8], &mut |key, row| {
        let manifest = RetirementRow::parse_key(key)?;
        let head = ManifestRow::get(rows, &manifest)?.ok_or_else(|| RowError::missing::<ManifestRow>(key))?;
        let pages = (row.next_page..head.pages).take(STEPS_MAX - steps.len());
        steps.extend(pages.map(|page| Step::Page { manifest, page }));
        Ok(flow(&steps))
    })?;
    Ok(steps)
}
