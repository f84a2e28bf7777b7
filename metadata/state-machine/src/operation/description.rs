//! Human-readable descriptions of operations for `cairn log`. They never contain secrets.

use cairn_core::{BucketId, ObjectKey};

use super::history::describe_settings;
use super::{DriveMove, Location, NewContent, Operation, ProfileChange, VersionChoice};
use crate::row::hex;
use crate::rows::acl::{Acl, Grant};
use crate::rows::manifest::ManifestId;
use crate::rows::upload::UploadId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description<'o> {
    pub name: &'static str,
    pub bucket: Option<BucketId>,
    pub key: Option<&'o ObjectKey>,
    /// Further `name=value` pairs; may be empty.
    pub detail: String,
}

impl Operation {
    #[expect(clippy::too_many_lines, reason = "one short match arm per operation")]
    pub fn describe(&self) -> Description<'_> {
        let plain =
            |operation_name, detail: String| Description { name: operation_name, bucket: None, key: None, detail };
        let for_bucket = |operation_name, bucket: &BucketId, detail: String| Description {
            name: operation_name,
            bucket: Some(*bucket),
            key: None,
            detail,
        };
        fn object<'o>(
            operation_name: &'static str,
            bucket: BucketId,
            key: &'o ObjectKey,
            detail: String,
        ) -> Description<'o> {
            Description { name: operation_name, bucket: Some(bucket), key: Some(key), detail }
        }
        match self {
            Self::Bootstrap { cluster, node, drives, standard, .. } => {
                plain("Bootstrap", format!("cluster={cluster} node={node} drives={} standard={standard}", drives.len()))
            }
            Self::Guarded(_, operation) => operation.describe(),
            Self::UpgradeStateMachine { to } => plain("UpgradeStateMachine", format!("to={to}")),
            Self::MoveDrive(DriveMove { drive, from, to }) => {
                plain("MoveDrive", format!("drive={drive} from={from} to={to}"))
            }
            Self::PauseJob(job, paused) => plain("PauseJob", format!("{job:?} paused={paused}")),
            Self::Standby(change) => {
                let (name, detail) = change.describe();
                plain(name, detail)
            }
            Self::Receive(_, received) => received.describe(),
            Self::SetAlerts(row) => plain("SetAlerts", format!("alerts={}", row.alerts.len())),
            Self::AddWebsiteHost(host, bucket) => plain("AddWebsiteHost", format!("{host:?} bucket={bucket}")),
            Self::RemoveWebsiteHost(host) => plain("RemoveWebsiteHost", format!("{host:?}")),
            Self::ReplaceCredentialSalt(_) => plain("ReplaceCredentialSalt", String::new()),
            Self::RecordRequest(name, _) => plain("RecordRequest", format!("name={name}")),
            Self::SaveJobCursor(job, cursor) => plain("SaveJobCursor", format!("{job:?} bytes={}", cursor.len())),
            Self::ControlRepair(command) => plain("ControlRepair", command.to_string()),
            Self::PutRootKey { id, .. } => plain("PutRootKey", format!("id={id}")),
            Self::Identity(changes) => {
                plain("Identity", changes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
            }
            Self::RegisterSession { id, kind, node } => {
                plain("RegisterSession", format!("session={id} kind={kind:?} node={node}"))
            }
            Self::RenewSession { id, write_watermark, read_watermark } => plain(
                "RenewSession",
                format!("session={id} write_watermark={write_watermark} read_watermark={read_watermark}"),
            ),
            Self::EndSession { id, last_renewal } => plain(
                "EndSession",
                match last_renewal {
                    Some(seen) => format!("session={id} last_renewal={seen}"),
                    None => format!("session={id}"),
                },
            ),
            Self::TakeLease { lease, session } => plain("TakeLease", format!("lease={lease:?} session={session}")),
            Self::RegisterDrives { node, drives } => {
                let ids: Vec<String> = drives.iter().map(|drive| drive.id.to_string()).collect();
                plain("RegisterDrives", format!("node={node} drives={}", ids.join(",")))
            }
            Self::SetDriveState { drive, from, to } => {
                plain("SetDriveState", format!("drive={drive} from={from:?} to={to:?}"))
            }
            Self::ReportCheckpoint { voter, index } => {
                plain("ReportCheckpoint", format!("voter={voter} index={index}"))
            }
            Self::RegisterNode { node, zone, drives } => {
                plain("RegisterNode", format!("node={node} zone={zone:?} drives={}", drives.len()))
            }
            Self::AddMember { node } => plain("AddMember", format!("node={node}")),
            Self::PromoteToVoter { voter } => plain("PromoteToVoter", format!("member={voter}")),
            Self::RecordTakeover(_) => plain("RecordTakeover", String::new()),
            Self::SetLeaderZone(zone) => {
                plain("SetLeaderZone", format!("zone={:?}", zone.as_deref().unwrap_or_default()))
            }
            Self::SetZone(node, zone) => plain("SetZone", format!("node={node} zone={zone:?}")),
            Self::AbandonDrive(drive, _) => plain("AbandonDrive", format!("drive={drive}")),
            Self::ReportFull(node, full) => plain("ReportFull", format!("node={node} full={full}")),
            Self::SetVoterEligibility(node, eligible) => {
                plain("SetVoterEligibility", format!("node={node} eligible={eligible}"))
            }
            Self::SetLocation(Location { node, address, drives, .. }) => {
                let address = address.as_deref().unwrap_or("-");
                plain("SetLocation", format!("node={node} address={address} drives={}", drives.len()))
            }
            Self::RemoveNode(node) => plain("RemoveNode", format!("node={node}")),
            Self::SetQuota(id, quota) => {
                let format_limit = |format_limit: Option<u64>| {
                    format_limit.map_or_else(|| "none".to_owned(), |format_limit| format_limit.to_string())
                };
                for_bucket(
                    "SetQuota",
                    id,
                    format!("bytes={} objects={}", format_limit(quota.bytes), format_limit(quota.objects)),
                )
            }
            Self::RemoveMember { member } => plain("RemoveMember", format!("member={member}")),
            Self::CreateBucket { name, owner, lock, .. } => {
                plain("CreateBucket", format!("name={name} owner={owner} lock={}", lock.is_some()))
            }
            Self::DeleteBucket { id } => for_bucket("DeleteBucket", id, String::new()),
            Self::SetVersioning { id, versioning } => for_bucket("SetVersioning", id, format!("to={versioning:?}")),
            Self::LockBucket { id, lock } => for_bucket("LockBucket", id, format!("{lock:?}")),
            Self::PutBucketConfig { id, config } => {
                for_bucket("PutBucketConfig", id, format!("kind={:?}", config.kind()))
            }
            Self::PutReplicaMarker(id, marker, _) => {
                for_bucket("PutReplicaMarker", id, format!("token={}", marker.token))
            }
            Self::RemoveBucketConfig { id, kind } => for_bucket("RemoveBucketConfig", id, format!("kind={kind:?}")),
            Self::CreateStripe { id, shape, positions } => {
                let drives: Vec<String> = positions.iter().map(|placed| placed.drive.to_string()).collect();
                let drives = drives.join(",");
                plain("CreateStripe", format!("stripe={id} chunk_bytes={} drives={drives}", shape.chunk_bytes))
            }
            Self::FinalizeStripe { id } => plain("FinalizeStripe", format!("stripe={id}")),
            Self::MovePosition { stripe, position, from, to } => {
                let (from, to) = (from.drive, to.drive);
                plain("MovePosition", format!("stripe={stripe} position={position} from={from} to={to}"))
            }
            Self::MoveExtent { extent, stripe, .. } => plain("MoveExtent", format!("extent={extent} stripe={stripe}")),
            Self::PutObject { bucket, key, attributes, content, conditions, .. } => {
                let etag = hex(&attributes.etag.md5);
                let mut detail = format!("bytes={} etag={etag} content={}", attributes.size, content_kind(content));
                if *conditions != super::Conditions::default() {
                    detail.push_str(" conditional");
                }
                detail.push_str(&format_acl(attributes.acl.as_ref()));
                object("PutObject", *bucket, key, detail)
            }
            Self::DeleteObject { bucket, key, version, bypass, .. } => {
                let bypass = if bypass.is_some() { " bypass" } else { "" };
                object("DeleteObject", *bucket, key, format!("{}{bypass}", format_version(*version)))
            }
            Self::SetObjectTags { bucket, key, version, tags } => {
                let count = tags.as_ref().map_or(0, Vec::len);
                object("SetObjectTags", *bucket, key, format!("{} tags={count}", format_version(*version)))
            }
            Self::SetRetention { bucket, key, version, retention, .. } => {
                object("SetRetention", *bucket, key, format!("{} {retention:?}", format_version(*version)))
            }
            Self::SetLegalHold { bucket, key, version, held } => {
                object("SetLegalHold", *bucket, key, format!("{} held={held}", format_version(*version)))
            }
            Self::RewrapKey(super::Rewrap { bucket, key, target, to, .. }) => {
                let target = match *target {
                    super::RewrapTarget::Version(version) => format_version(super::VersionChoice::Exactly(version)),
                    super::RewrapTarget::Upload(upload) => format!("upload={upload}"),
                    super::RewrapTarget::Past(id) => format!("past={}", id.since),
                };
                let master = to.master.as_deref().unwrap_or_default();
                object("RewrapKey", *bucket, key, format!("{target} master={master}"))
            }
            Self::SetObjectAcl { bucket, key, version, acl } => {
                object("SetObjectAcl", *bucket, key, format_version(*version) + &format_acl(acl.as_ref()))
            }
            Self::AddManifestPage { manifest: ManifestId(manifest), page, extents, .. } => {
                plain("AddManifestPage", format!("manifest={manifest} page={page} extents={}", extents.len()))
            }
            Self::AbandonManifest { manifest: ManifestId(manifest), .. } => {
                plain("AbandonManifest", format!("manifest={manifest}"))
            }
            Self::RetirePage { manifest: ManifestId(manifest), page } => {
                plain("RetirePage", format!("manifest={manifest} page={page}"))
            }
            Self::CreateUpload { bucket, key, acl, .. } => {
                object("CreateUpload", *bucket, key, format_acl(acl.as_ref()).trim_start().to_owned())
            }
            Self::PutPart { bucket, key, upload: UploadId(upload), number, size, .. } => {
                object("PutPart", *bucket, key, format!("upload={upload} part={number} bytes={size}"))
            }
            Self::AbortUpload { bucket, key, upload: UploadId(upload) } => {
                object("AbortUpload", *bucket, key, format!("upload={upload}"))
            }
            Self::AddPartsPage {
                manifest: ManifestId(manifest),
                page,
                bucket,
                key,
                upload: UploadId(upload),
                parts,
            } => {
                let detail = format!("upload={upload} manifest={manifest} page={page} parts={}", parts.len());
                object("AddPartsPage", *bucket, key, detail)
            }
            Self::CompleteUpload { bucket, key, upload: UploadId(upload), etag, .. } => {
                object("CompleteUpload", *bucket, key, format!("upload={upload} etag={}", hex(&etag.md5)))
            }
            Self::RetireUpload { upload: UploadId(upload) } => plain("RetireUpload", format!("upload={upload}")),
            Self::AddSharedPage { manifest: ManifestId(manifest), page, bucket, key, .. } => {
                object("AddSharedPage", *bucket, key, format!("manifest={manifest} page={page}"))
            }
            Self::Profile(ProfileChange::Put { class, geometry, domain, .. }) => {
                let domain = domain.map_or_else(String::new, |domain| format!(" survives={domain}"));
                plain("PutProfile", format!("class={class} geometry={geometry}{domain}"))
            }
            Self::Profile(ProfileChange::SetForStripe { stripe, profile }) => {
                plain("SetStripeProfile", format!("stripe={stripe} profile={}", profile.0))
            }
            Self::Profile(ProfileChange::SetForExtent { extent, profile, .. }) => {
                plain("SetExtentProfile", format!("extent={extent} profile={}", profile.0))
            }
            Self::Profile(ProfileChange::Reencoded { bucket, profile }) => {
                for_bucket("BucketReencoded", bucket, format!("profile={}", profile.0))
            }
            Self::Profile(ProfileChange::SetDriveClass { drive, drive_class }) => plain(
                "SetDriveClass",
                format!("drive={drive} drive_class={}", drive_class.as_deref().unwrap_or("none")),
            ),
            Self::Profile(ProfileChange::AddRemote { class, .. }) => {
                plain("AddRemoteProfile", format!("class={class}"))
            }
            Self::Profile(ProfileChange::SetDrives { class, drive_class }) => plain(
                "SetProfileDrives",
                format!("class={class} drive_class={}", drive_class.as_deref().unwrap_or("none")),
            ),
            Self::Profile(ProfileChange::Transition { bucket, key, version, profile }) => {
                let detail = format!("version={version} profile={}", profile.0);
                Description { key: Some(key), ..for_bucket("Transition", bucket, detail) }
            }
            Self::Profile(ProfileChange::RenameClass { bucket, key, version, class }) => {
                let detail = format!("version={version} class={class}");
                Description { key: Some(key), ..for_bucket("RenameClass", bucket, detail) }
            }
            Self::Condemn { chunk, drive } => plain("Condemn", format!("chunk={chunk} drive={drive}")),
            Self::SetLimits(scope, limits) => {
                let text = |limit: Option<u64>| limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string());
                let [requests, bandwidth] =
                    [limits.rate.requests, limits.rate.bytes].map(|rate| text(rate.map(u64::from)));
                let (bytes, objects) = (text(limits.quota.bytes), text(limits.quota.objects));
                plain(
                    "SetLimits",
                    format!("{scope} requests={requests} bandwidth={bandwidth} bytes={bytes} objects={objects}"),
                )
            }
            Self::SetBucketLimit(owner, limit) => {
                let limit = limit.map_or_else(|| "default".to_owned(), |limit| limit.to_string());
                plain("SetBucketLimit", format!("owner={} limit={limit}", if owner.is_empty() { "*" } else { owner }))
            }
            Self::Backup(change) => {
                let (name, detail) = change.describe();
                plain(name, detail)
            }
            Self::BeginRecovery(start) => plain("BeginRecovery", format!("recovered={}", start.recovered.index.0)),
            Self::FinishRecovery(generation) => plain("FinishRecovery", format!("generation={}", generation.0)),
            Self::History(bucket, change) => {
                let (name, key, detail) = change.describe();
                Description { name, bucket: Some(*bucket), key, detail }
            }
            Self::Migration(bucket, change) => for_bucket("Migration", bucket, change.to_string()),
            Self::Import(_, operation) => {
                let inner = operation.describe();
                Description { name: "Import", detail: format!("operation={} {}", inner.name, inner.detail), ..inner }
            }
            Self::SetDefaultHistory(settings) => plain("SetDefaultHistory", describe_settings(settings.as_ref())),
            Self::Atomic(atomic) => for_bucket("Atomic", &atomic.bucket, format!("members={}", atomic.members)),
            Self::CheckObject(bucket, key, _) => object("CheckObject", *bucket, key, String::new()),
            Self::ExpireCommitTokens(keys) => plain("ExpireCommitTokens", format!("tokens={}", keys.len())),
            Self::Target(target, change) => {
                let (name, detail) = change.describe(target);
                plain(name, detail)
            }
            Self::Consumer(bucket, target, change) => {
                let (name, detail) = change.describe(target);
                for_bucket(name, bucket, detail)
            }
            Self::CorrectTime(change) => plain(
                "CorrectTime",
                format!("corrections={} provisional={}", change.shifts.len(), change.provisional.is_some()),
            ),
            Self::SuspectRollback => plain("SuspectRollback", String::new()),
            Self::PurgeQuarantine(last) => plain("PurgeQuarantine", format!("last_write={last}")),
            Self::GarbageCollected { garbage } => plain("GarbageCollected", format!("chunks={}", garbage.len())),
        }
    }
}

/// Empty if only the bucket's owner has access.
fn format_acl(acl: Option<&Acl>) -> String {
    match acl {
        None => String::new(),
        Some(acl) if acl.grants.iter().any(Grant::is_public) => " acl=public".to_owned(),
        Some(acl) => format!(" acl={}-grants", acl.grants.len()),
    }
}

fn format_version(version: VersionChoice) -> String {
    match version {
        VersionChoice::Newest => "version=newest".into(),
        VersionChoice::Null => "version=null".into(),
        VersionChoice::Exactly(version) => format!("version={version}"),
    }
}

fn content_kind(content: &NewContent) -> &'static str {
    match content {
        NewContent::Extents(_) => "extents",
        NewContent::Manifest(_) => "manifest",
        _ => "shared",
    }
}
