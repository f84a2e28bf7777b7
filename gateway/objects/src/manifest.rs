//! Builds a manifest page by page, and abandons it if it is never committed.

use cairn_core::{BucketId, LogIndex, ObjectKey, SessionId, VersionId};
use cairn_metadata::{Client, WriteTicket};
use cairn_state_machine::operation::{ByteRange, CompletedPart, NewContent, NewExtent, Operation};
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadId;

/// A manifest that no object or part references yet. It is abandoned on drop unless [`Self::keep`] was called.
#[derive(Debug)]
pub struct PendingManifest {
    client: Client,
    ticket: WriteTicket,
    pages: u32,
    kept: bool,
}

impl PendingManifest {
    pub fn begin(client: &Client) -> Self {
        Self { client: client.clone(), ticket: client.begin_write(), pages: 0, kept: false }
    }

    /// The session that owns the manifest. Only this session can commit it.
    pub fn session(&self) -> SessionId {
        self.ticket.id().session
    }

    pub fn id(&self) -> ManifestId {
        ManifestId(self.ticket.id())
    }

    pub fn content(&self) -> NewContent {
        NewContent::Manifest(self.id())
    }

    pub fn next_extents(&mut self, extents: Vec<NewExtent>, profile: ProfileId) -> Operation {
        Operation::AddManifestPage { manifest: self.id(), page: self.next(), extents, profile }
    }

    pub fn next_parts(&mut self, upload_ref: &UploadRef, parts: Vec<CompletedPart>) -> Operation {
        let UploadRef { bucket, key, upload } = upload_ref.clone();
        Operation::AddPartsPage { manifest: self.id(), page: self.next(), bucket, key, upload, parts }
    }

    /// Returns the operation that appends a manifest page which references `range` of a version, now or at log index `at`.
    pub fn next_shared(
        &mut self,
        bucket: BucketId,
        key: &ObjectKey,
        (version, at): (VersionId, Option<LogIndex>),
        range: ByteRange,
    ) -> Operation {
        let (manifest, page, key) = (self.id(), self.next(), key.clone());
        Operation::AddSharedPage { manifest, page, bucket, key, version, range, at }
    }

    fn next(&mut self) -> u32 {
        let page = self.pages;
        self.pages += 1;
        page
    }

    /// Records that a committed object or part references the manifest.
    pub fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for PendingManifest {
    /// Proposes to abandon the manifest. If that fails, the manifest is removed when its session ends. This is safe after a
    /// commit with an unknown outcome: the state machine refuses to abandon a manifest that was committed.
    fn drop(&mut self) {
        if self.kept || self.pages == 0 {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (client, manifest, session) = (self.client.clone(), self.id(), self.session());
        runtime.spawn(async move {
            let abandoned = client.propose(vec![Operation::AbandonManifest { manifest, session }]).await;
            if let Err(error) = abandoned {
                tracing::debug!(%error, ?manifest, "cannot abandon a manifest; it will be removed when its session ends");
            }
        });
    }
}

#[derive(Debug, Clone)]
pub struct UploadRef {
    pub bucket: BucketId,
    pub key: ObjectKey,
    pub upload: UploadId,
}
