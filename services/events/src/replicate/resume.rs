//! Records multipart uploads in the consumer's row, so that a later attempt or worker sends only the missing parts (`docs/design/replication.md`).
//!
//! A recorded upload is aborted only after its removal from the row was committed. A worker that has been replaced cannot commit
//! that, and so cannot abort an upload that its successor resumes.

use std::collections::BTreeMap;

use cairn_core::ObjectKey;
use cairn_s3_client::{ErrorKind, Upload};
use cairn_state_machine::Row;
use cairn_state_machine::operation::ConsumerChange;
use cairn_state_machine::rows::consumer::{ConsumerRow, ReplicaUpload, UPLOAD_ID_BYTES_MAX, UPLOADS_MAX};

use super::Worker;
use super::error::AttemptError;
use crate::error::WorkerError;

/// A multipart upload at the target. It is aborted on drop, unless it is complete or can be resumed.
pub(super) struct OpenUpload<'w> {
    worker: &'w Worker<'w>,
    pub upload: Upload,
    /// The ETags of the parts that the target had when the upload was resumed.
    pub parts: BTreeMap<usize, String>,
    state: State,
}

enum State {
    Unrecorded,
    Recorded,
    Complete,
}

impl OpenUpload<'_> {
    pub(super) async fn completed(mut self, key: &ObjectKey) -> Result<(), WorkerError> {
        self.state = State::Complete;
        self.worker.forget_upload(key).await.map(drop)
    }
}

impl Drop for OpenUpload<'_> {
    fn drop(&mut self) {
        let is_abandoned = match self.state {
            State::Unrecorded => true,
            State::Recorded => {
                matches!(ConsumerRow::get(&self.worker.deps.client.read_stale(), &self.worker.id), Ok(None))
            }
            State::Complete => false,
        };
        if is_abandoned {
            abort(self.upload.clone());
        }
    }
}

fn abort(upload: Upload) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
    runtime.spawn(async move {
        if let Err(error) = upload.abort().await {
            tracing::debug!(%error, "cannot abort a multipart upload on a replication target");
        }
    });
}

impl Worker<'_> {
    /// Resumes the multipart upload with this fingerprint, or creates one. An upload without a fingerprint cannot be resumed.
    pub(super) async fn open_upload(
        &self,
        key: &ObjectKey,
        headers: Vec<(String, String)>,
        fingerprint: Option<[u8; 32]>,
    ) -> Result<OpenUpload<'_>, AttemptError> {
        let recorded = self.uploads.lock().await.iter().find(|it| it.key == *key).cloned();
        if let Some(recorded) = recorded.filter(|it| Some(it.fingerprint) == fingerprint) {
            let upload = self.remote.upload(key.as_str(), &recorded.id);
            match upload.parts().await {
                Ok(parts) => return Ok(OpenUpload { worker: self, upload, parts, state: State::Recorded }),
                Err(error) if error.kind == ErrorKind::Transient && error.code != "NoSuchUpload" => {
                    return Err(error.into());
                }
                Err(error) => {
                    tracing::info!(%error, target = self.id.1, "cannot resume an upload; starting it again");
                }
            }
        }
        let upload = self.remote.create_upload(key.as_str(), headers).await?;
        let id = upload.id().to_owned();
        let mut open = OpenUpload { worker: self, upload, parts: BTreeMap::new(), state: State::Unrecorded };
        if let Some(fingerprint) = fingerprint.filter(|_| id.len() <= UPLOAD_ID_BYTES_MAX)
            && self.record_upload(ReplicaUpload { key: key.clone(), id, fingerprint }).await?
        {
            open.state = State::Recorded;
        }
        Ok(open)
    }

    /// Records an upload in place of the key's earlier one. If the row is full, evicts the upload of an idle key, or returns
    /// false.
    async fn record_upload(&self, new: ReplicaUpload) -> Result<bool, WorkerError> {
        let mut uploads = self.uploads.lock().await;
        let mut replaced = uploads.iter().position(|it| it.key == new.key);
        if replaced.is_none() && uploads.len() == UPLOADS_MAX {
            let Some(idle) = uploads.iter().position(|it| !self.busy_keys.lock().contains(&it.key)) else {
                return Ok(false);
            };
            replaced = Some(idle);
        }
        let replaced = replaced.map(|position| uploads.remove(position));
        uploads.push(new);
        self.propose(ConsumerChange::SetUploads(uploads.clone())).await?;
        if let Some(replaced) = replaced {
            abort(self.remote.upload(replaced.key.as_str(), &replaced.id));
        }
        Ok(true)
    }

    async fn forget_upload(&self, key: &ObjectKey) -> Result<Option<ReplicaUpload>, WorkerError> {
        let mut uploads = self.uploads.lock().await;
        let Some(position) = uploads.iter().position(|it| it.key == *key) else { return Ok(None) };
        let forgotten = uploads.remove(position);
        self.propose(ConsumerChange::SetUploads(uploads.clone())).await?;
        Ok(Some(forgotten))
    }

    /// Aborts the recorded upload of a key that has failed or needs nothing more.
    pub(super) async fn discard_upload(&self, key: &ObjectKey) -> Result<(), WorkerError> {
        if let Some(upload) = self.forget_upload(key).await? {
            abort(self.remote.upload(key.as_str(), &upload.id));
        }
        Ok(())
    }
}
