//! Checks that the copies of a commit can share the extents of their sources, and bounds the work of that.

use cairn_core::units::{GIB, OBJECT_BYTES_MAX};
use cairn_objects::{ObjectError, ObjectVersion, rewrite, transfer};
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::profile::ProfileId;
use http::StatusCode;
use s3s::S3Result;

use crate::protocol::error::{GatewayError, custom_error};
use crate::s3::object::copy::needs_rewrite;

/// How many bytes of a source are checked before the task yields. That is from 64 to about a thousand extents.
const SLICE_BYTES: u64 = GIB;

/// What checking `SLICE_BYTES` counts toward throttling the client. The unit of throttling is one step of policy evaluation.
const SLICE_STEPS: usize = 100_000;

/// The copy sources that an atomic commit has checked, in any of its attempts.
#[derive(Debug, Default)]
pub struct CheckedSources {
    checked: Vec<(Content, ProfileId)>,
    bytes: u64,
}

impl CheckedSources {
    /// Fails unless all extents of `source` have this profile. The source is recorded as checked even if it fails, so the commit
    /// must not be attempted again after an error.
    pub async fn check(&mut self, source: &ObjectVersion, profile: ProfileId) -> Result<(), GatewayError> {
        let size = source.attributes.size;
        if !self.admit(&source.content, profile, size)? {
            return Ok(());
        }
        for start in (0..size).step_by(SLICE_BYTES as usize) {
            if start > 0 {
                transfer::charge(SLICE_STEPS);
            }
            tokio::task::yield_now().await;
            if !transfer::throttle_between_evaluations().await {
                return Err(ObjectError::Busy.into());
            }
            if !rewrite::matches_profile(&source.view, &source.content, start..size.min(start + SLICE_BYTES), profile)?
            {
                return Err(needs_rewrite("storage class"));
            }
        }
        Ok(())
    }

    /// Records a source and counts its size against the commit's limit. Returns `false` if it was recorded before.
    pub fn admit(&mut self, content: &Content, profile: ProfileId, size: u64) -> S3Result<bool> {
        let source = (content.clone(), profile);
        if self.checked.contains(&source) {
            return Ok(false);
        }
        self.bytes = self.bytes.saturating_add(size);
        if self.bytes > OBJECT_BYTES_MAX {
            let message = "The sources of one commit can have at most 5 TiB. This limit is fixed; use several commits.";
            return Err(custom_error(StatusCode::BAD_REQUEST, "CommitTooLarge", message.into()));
        }
        self.checked.push(source);
        Ok(true)
    }
}
