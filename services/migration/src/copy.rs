//! Copies the data of one version through the object store's ordinary write paths, and verifies it against its ETag.
//!
//! A multipart object is copied as a local multipart upload with the source's part boundaries. Its parts are copied in parallel
//! and retried one by one. A later worker resumes that upload if the source's ETag can verify the parts already copied.

use core::ops::Range;

use cairn_core::lock::Mutex;
use cairn_core::share::FairPermit;
use cairn_core::units::{MANIFEST_PAGE_PARTS_MAX, MIB, PARTS_MAX, PUT_BYTES_MAX};
use cairn_core::{BucketId, LogIndex, ObjectKey};
use cairn_events::window;
use cairn_md5::Md5;
use cairn_metadata::Client;
use cairn_metadata::query::{self, MIGRATION_INITIATOR, UploadsEntry, UploadsRequest};
use cairn_objects::checksum::{DEFAULT_KIND, ExpectedDigests, combine};
use cairn_objects::encryption::digests::DigestView;
use cairn_objects::encryption::{EncryptionMode, WrappedDataKey};
use cairn_objects::{
    BoxError, Destination, NewEntry, ObjectError, PendingManifest, Reauthorize, UploadBody, UploadRef, WritePlan,
};
use cairn_s3_client::{ErrorKind, Listed, ObjectRef, RANGE_BYTES};
use cairn_state_machine::operation::{CompletedPart, Conditions, Guard, Import, Operation};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Outcome, Rejection, Row};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};

use crate::failure::ImportError;
use crate::import::Importer;
use crate::object::{SourceBody, SourceObject, attributes, parse_etag};
use crate::source::Source;

/// The parts of one object that are copied at a time.
const PARTS_IN_FLIGHT: usize = 4;

/// The part size of an object whose own parts are not known.
const PART_BYTES: u64 = 64 * MIB;

/// The state machine's limit on a version's attributes. It is checked here first, so that an oversized object cannot make the
/// other writes in its batch fail.
const ATTRIBUTES_BYTES_MAX: usize = 32 << 10;

/// The administrator who started the migration has authorized its writes. Their guard is empty, so they never need to be
/// authorized again.
struct Authorized;

impl Reauthorize for Authorized {
    fn reauthorize<'a>(&'a mut self, _: &'a mut WritePlan) -> BoxFuture<'a, Result<(), ObjectError>> {
        Box::pin(async { Err(ObjectError::Busy) })
    }

    fn to_boxed(&self) -> Box<dyn Reauthorize> {
        Box::new(Self)
    }
}

fn body(download: SourceBody, length: u64, md5: Option<[u8; 16]>) -> Result<UploadBody, ObjectError> {
    // The store needs a stream that is `Sync`.
    let mut body = Mutex::new(download.map_err(BoxError::from));
    let body = stream::poll_fn(move |cx| body.get_mut().poll_next_unpin(cx));
    UploadBody::new(Box::pin(body), length, ExpectedDigests { md5, checksum: None })
}

impl Importer {
    pub(crate) async fn copy(&self, key: &ObjectKey, version: &Listed, import: Import) -> Result<Outcome, ImportError> {
        let object = ObjectRef { key: &version.key, version: version.version.as_deref(), etag: Some(&version.etag) };
        if version.size > PUT_BYTES_MAX || parse_etag(&version.etag).is_some_and(|etag| etag.parts.is_some()) {
            return Box::pin(self.copy_parts(key, object, import)).await;
        }
        self.retry(|| async {
            let (found, download, _permits) = self.download(object, 0..version.size).await?;
            if found.head.size != version.size {
                return Err(ImportError::Changed);
            }
            let (mut to, attributes) = self.prepare(key, object, &found, version.size == 0).await?;
            to.weight += ForeignId::weight(import.foreign_id.as_ref());
            let etag = parse_etag(&version.etag);
            let md5 = etag.filter(|_| found.is_etag_md5).map(|etag| etag.md5);
            let digests = DigestView::new(attributes.encryption.as_ref(), to.cipher.as_ref());
            let stored = etag.map(|etag| digests.stored(etag, None).0);
            let import = import.clone();
            let entry = move |_, computed, checksum| {
                NewEntry::Imported(import, Attributes { etag: stored.unwrap_or(computed), checksum, ..attributes })
            };
            Ok(self.objects.put(&mut Authorized, body(download, version.size, md5)?, to, entry).await?.outcome)
        })
        .await
    }

    async fn download(
        &self,
        object: ObjectRef<'_>,
        range: Range<u64>,
    ) -> Result<(SourceObject, SourceBody, FairPermit), ImportError> {
        let permits = window::permits((range.end - range.start).min(3 * RANGE_BYTES));
        let permits = self.target.downloads.acquire(self.share, permits).await;
        let (found, body) = self.source.get(object, range).await?;
        Ok((found, body, permits))
    }

    /// Decides where and how a version is stored, and builds its attributes, except for the ETag.
    async fn prepare(
        &self,
        key: &ObjectKey,
        object: ObjectRef<'_>,
        SourceObject { head, encryption, .. }: &SourceObject,
        is_from_head: bool,
    ) -> Result<(Destination, Attributes), ImportError> {
        let mut attributes = attributes(head, Etag { md5: [0; 16], parts: None });
        // Fetch the tags if the count says that there are some, or if a HEAD gave no count, which some servers report only for
        // GET. In the latter case, tolerate a server that does not support tagging.
        if head.tag_count.map_or(is_from_head, |count| count > 0) {
            attributes.tags = match self.source.tags(object).await {
                Err(error) if head.tag_count.is_none() && error.kind == ErrorKind::Permanent => None,
                tags => Some(tags?).filter(|tags| !tags.is_empty()),
            };
        }
        let (bucket, view) = (self.bucket, self.client.read_stale());
        attributes.profile = match BucketConfigRow::get(&view, &(bucket, ConfigKind::Profile))?.map(|row| row.config) {
            Some(BucketConfig::Profile(chosen)) => chosen.profile,
            _ => ProfileId::STANDARD,
        };
        let is_takeover = self.migration.settings.files.as_ref().is_some_and(|files| files.is_takeover);
        let mode = match encryption {
            // In a takeover, an unencrypted object stays unencrypted. It predates the bucket's default encryption, and must not
            // start to depend on a master key.
            None if is_takeover => None,
            Some(EncryptionMode::Customer(_)) => encryption.clone(),
            Some(EncryptionMode::Named(Some(name))) if self.objects.keys().master_keys().named(name).is_some() => {
                encryption.clone()
            }
            _ => EncryptionMode::bucket_default(&view, bucket)?.or(encryption.as_ref().map(|_| EncryptionMode::Server)),
        };
        drop(view);
        let (cipher, encryption, _) = WrappedDataKey::split(match mode {
            Some(mode) => Some(self.objects.keys().generate(&mode).await?),
            None => None,
        });
        attributes.encryption = encryption;
        let (profile, weight) = (attributes.profile, attributes.weight());
        if weight > ATTRIBUTES_BYTES_MAX {
            return Err(ImportError::Refused("the object's metadata is too large".into()));
        }
        let guard =
            Guard { decided_at: LogIndex(0), access_key: None, bucket: None, object: None, entities: Vec::new() };
        Ok((
            Destination { bucket, key: key.clone(), profile, part: None, cipher, weight, guard, acl: None },
            attributes,
        ))
    }

    /// The sizes of the source's parts, if it reports them.
    async fn part_sizes(&self, object: ObjectRef<'_>, size: u64, parts: u16) -> Result<Option<Vec<u64>>, ImportError> {
        let sizes: Vec<u64> = match &self.source {
            Source::Files(files) => files.version(object).await?.part_sizes,
            Source::S3(bucket) => {
                let heads =
                    stream::iter(1..=u32::from(parts.min(PARTS_MAX))).map(|part| bucket.head_part(object, part));
                match heads.buffered(PARTS_IN_FLIGHT).map_ok(|head| head.size).try_collect().await {
                    Err(error) if error.kind == ErrorKind::Permanent => return Ok(None),
                    sizes => sizes?,
                }
            }
        };
        let is_valid = sizes.iter().all(|size| *size <= PUT_BYTES_MAX) && sizes.iter().sum::<u64>() == size;
        Ok((is_valid && (1..=usize::from(PARTS_MAX)).contains(&sizes.len())).then_some(sizes))
    }

    async fn copy_parts(&self, key: &ObjectKey, object: ObjectRef<'_>, import: Import) -> Result<Outcome, ImportError> {
        let describe = || async {
            let found = self.source.head(object).await?;
            let head = &found.head;
            let (etag, (to, attributes)) = (parse_etag(&head.etag), self.prepare(key, object, &found, true).await?);
            let sizes = self.part_sizes(object, head.size, etag.and_then(|etag| etag.parts).unwrap_or(0)).await?;
            // The ETag of an SSE-C object cannot be verified, because the ETags of its copied parts are not their MD5 digests.
            let has_md5 = found.is_etag_md5 && !matches!(found.encryption, Some(EncryptionMode::Customer(_)));
            Ok((to, attributes, etag, sizes.is_some() && has_md5, sizes))
        };
        let (mut to, mut attributes, etag, is_verifiable, sizes) = self.retry(describe).await?;
        let interrupted = if is_verifiable { self.take_interrupted(key, &attributes) } else { None };
        let is_resumed = interrupted.is_some();
        let upload = match interrupted {
            Some((upload, row)) => {
                let unwrap = || async { Ok(self.objects.keys().unwrap_key(row.encryption.as_ref(), None).await?) };
                to.cipher = self.retry(unwrap).await?;
                attributes.encryption = row.encryption;
                upload
            }
            None => self.create_upload(key, attributes.clone()).await?,
        };
        let digests = DigestView::new(attributes.encryption.as_ref(), to.cipher.as_ref());
        let size = attributes.size;
        let sizes = sizes.unwrap_or_else(|| {
            let part = PART_BYTES.max(size.div_ceil(u64::from(PARTS_MAX)));
            (0..size.div_ceil(part).max(1)).map(|number| part.min(size - number * part)).collect()
        });
        let result = async {
            let ranges = sizes.iter().scan(0, |end, size| Some(core::mem::replace(end, *end + size)..*end));
            let ranges: Vec<_> = (1..=PARTS_MAX).zip(ranges).collect();
            let parts = stream::iter(ranges)
                .map(|(number, range)| self.copy_part(object, (&upload, &to), number, range, is_resumed));
            let parts: Vec<_> = parts.buffered(PARTS_IN_FLIGHT).try_collect().await?;
            let (mut md5, mut crcs) = (Md5::default(), Vec::new());
            for (_, etag, checksum) in &parts {
                md5.update(&digests.etag(*etag).md5);
                crcs.extend(digests.checksum(checksum.clone()).map(|checksum| checksum.digest));
            }
            let computed = Etag { md5: md5.finish(), parts: u16::try_from(parts.len()).ok() };
            if is_verifiable && etag != Some(computed) {
                // In a resumed upload, a mismatch need not be corruption: the existing parts may belong to another version.
                return Err(if is_resumed { ImportError::Changed } else { ImportError::corrupt() });
            }
            let crcs: Vec<_> = crcs.iter().map(Vec::as_slice).zip(sizes.iter().copied()).collect();
            let checksum = combine::full_object(DEFAULT_KIND, &crcs);
            let checksum = checksum.map(|digest| Checksum { kind: DEFAULT_KIND, digest, parts: None });
            let parts: Vec<_> = parts.iter().map(|(part, ..)| *part).collect();
            self.complete(&upload, &parts, digests.stored(etag.unwrap_or(computed), checksum), import).await
        };
        let result = result.await;
        if result.is_err() {
            self.retry(|| abort(&self.client, upload.clone())).await?;
        }
        result
    }

    /// An interrupted upload that would give the object these attributes.
    fn take_interrupted(&self, key: &ObjectKey, wanted: &Attributes) -> Option<(UploadRef, UploadRow)> {
        let mut interrupted = self.interrupted.lock();
        let position = interrupted.iter().position(|(upload, row)| {
            upload.key == *key
                && row.profile == wanted.profile
                && row.headers == wanted.headers
                && row.metadata == wanted.metadata
                && row.tags == wanted.tags
                && row.lock == wanted.lock
                && row.encryption.as_ref().map(|it| (it.holder, &it.master))
                    == wanted.encryption.as_ref().map(|it| (it.holder, &it.master))
        })?;
        Some(interrupted.swap_remove(position))
    }

    async fn create_upload(&self, key: &ObjectKey, attributes: Attributes) -> Result<UploadRef, ImportError> {
        let Attributes { profile, headers, metadata, tags, lock, encryption, .. } = attributes;
        let (bucket, initiator, checksum, acl) = (self.bucket, MIGRATION_INITIATOR.into(), None, None);
        let create = Operation::CreateUpload {
            bucket,
            key: key.clone(),
            initiator,
            profile,
            headers,
            metadata,
            tags,
            checksum,
            lock,
            acl,
            encryption,
        };
        let Outcome::UploadCreated(upload) = self.propose(create).await? else {
            return Err(ImportError::Unavailable("no upload was created".into()));
        };
        Ok(UploadRef { bucket, key: key.clone(), upload })
    }

    /// Returns the part with its stored ETag and checksum.
    async fn copy_part(
        &self,
        object: ObjectRef<'_>,
        (upload, to): (&UploadRef, &Destination),
        number: u16,
        range: Range<u64>,
        is_resumed: bool,
    ) -> Result<(CompletedPart, Etag, Option<Checksum>), ImportError> {
        let upload = upload.upload;
        self.retry(|| async {
            if is_resumed
                && let Some(row) = query::upload_part(&self.client.read_stale(), upload, number)?
                && row.size == range.end - range.start
                && row.checksum.as_ref().is_some_and(|checksum| checksum.kind == DEFAULT_KIND)
            {
                let etag = Etag { md5: row.md5, parts: None };
                return Ok((CompletedPart { number, version: row.version }, etag, row.checksum));
            }
            let (_, download, _permits) = self.download(object, range.clone()).await?;
            let (body, to) =
                (body(download, range.end - range.start, None)?, Destination { part: Some(number), ..to.clone() });
            let entry =
                move |size, etag: Etag, checksum| NewEntry::Part { upload, number, size, md5: etag.md5, checksum };
            let stored = self.objects.put(&mut Authorized, body, to, entry).await?;
            // Check the part's row, because a client with write access to the bucket could have replaced the part.
            let row = query::upload_part(&self.client.read().await?, upload, number)?;
            let row = row.filter(|row| row.md5 == stored.etag.md5).ok_or(ImportError::Changed)?;
            Ok((CompletedPart { number, version: row.version }, stored.etag, stored.checksum))
        })
        .await
    }

    async fn complete(
        &self,
        upload: &UploadRef,
        parts: &[CompletedPart],
        (etag, checksum): (Etag, Option<Checksum>),
        import: Import,
    ) -> Result<Outcome, ImportError> {
        // A pending manifest belongs to one metadata session, so each attempt builds a new manifest.
        self.retry(|| async {
            let (mut manifest, mut outcome) = (PendingManifest::begin(&self.client), Outcome::Done);
            let pages = parts.chunks(MANIFEST_PAGE_PARTS_MAX).map(|page| manifest.next_parts(upload, page.to_vec()));
            let pages: Vec<_> = pages.collect();
            let complete = import.of(Operation::CompleteUpload {
                bucket: upload.bucket,
                key: upload.key.clone(),
                upload: upload.upload,
                manifest: manifest.id(),
                etag,
                checksum: checksum.clone(),
                conditions: Conditions::default(),
                session: manifest.session(),
            });
            for operation in pages.into_iter().chain([complete]) {
                outcome = self.propose_once(&[operation]).await?;
            }
            manifest.keep();
            Ok(outcome)
        })
        .await
    }
}

async fn abort(client: &Client, UploadRef { bucket, key, upload }: UploadRef) -> Result<(), ImportError> {
    match client.propose(vec![Operation::AbortUpload { bucket, key, upload }]).await?.pop() {
        Some(Outcome::Rejected(rejection)) if rejection != Rejection::NoSuchUpload => Err(rejection.into()),
        _ => Ok(()),
    }
}

/// Aborts the uploads that interrupted imports have left, except for the first `keep`, which it returns.
pub(crate) async fn abort_uploads(
    client: &Client,
    bucket: BucketId,
    keep: usize,
) -> Result<Vec<(UploadRef, UploadRow)>, ImportError> {
    let mut kept = Vec::new();
    let mut start_after = None;
    loop {
        let request = UploadsRequest { bucket, prefix: "", delimiter: None, start_after, limit: 1000 };
        let page = query::list_uploads(&client.read().await?, &request)?;
        for entry in page.entries {
            if let UploadsEntry::Upload { key, upload, row } = entry
                && row.initiator == MIGRATION_INITIATOR
            {
                let upload = UploadRef { bucket, key, upload };
                if kept.len() < keep {
                    kept.push((upload, row));
                } else {
                    abort(client, upload).await?;
                }
            }
        }
        start_after = page.next;
        if start_after.is_none() {
            return Ok(kept);
        }
    }
}
