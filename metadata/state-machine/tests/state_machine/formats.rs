//! Encoding tests for rows and operations. The files in `golden/` record the on-disk format, so a mismatch means that
//! data from an earlier release would be unreadable.
//!
//! After adding a row or an operation, regenerate them with `CAIRN_GOLDEN=write cargo verify -p cairn-state-machine-tests
//! golden`.

mod administration;
mod backup;
mod clock;
pub(crate) mod consumers;
mod encryption;
pub(crate) mod foreign_ids;
pub(crate) mod history;
mod identity;
mod keys;
mod lifecycle;
mod limits;
mod logging;
pub(crate) mod migration;
mod outcomes;
mod profiles;
mod repair;
mod round_trip;
mod version_12;
pub(crate) mod version_13;
mod website;

use core::fmt::{Debug, Write};

use cairn_core::frames::Frames;
use cairn_core::{
    BucketId, BucketName, ChunkName, ClusterId, DriveId, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, SessionId,
    StripeId, StripeShape, VersionId, WallTime, WriteId,
};
use cairn_state_machine::batch::{Batch, InvalidBatch, Proposal, RequestId, STATE_MACHINE_VERSION};
use cairn_state_machine::operation::{
    ByteRange, CompletedPart, DriveMove, EtagCondition, NewContent, NewDrive, NewExtent, NewPlace, Operation,
    VersionChoice,
};
use cairn_state_machine::outcome::Outcome;
use cairn_state_machine::row::{Row, read_cbor, write_cbor};
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Versioning};
use cairn_state_machine::rows::cluster::{ClusterRow, CredentialSalt};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind, Ownership, PublicAccessBlock};
use cairn_state_machine::rows::cors::CorsRule;
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentPlace, ExtentRow};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::inline::{InlineExtentRow, InlineLedgerRow};
use cairn_state_machine::rows::lock::{
    BucketLock, Bypass, DefaultRetention, Period, Retention, RetentionMode, VersionLock,
};
use cairn_state_machine::rows::manifest::{
    ManifestId, ManifestPageRow, ManifestPart, ManifestPartsRow, ManifestRow, ManifestState, PartsSummary,
    RetirementRow,
};
use cairn_state_machine::rows::object::{
    Attributes, Checksum, ChecksumKind, Content, ContentHeaders, Etag, ExtentRange, ObjectRow, OlderVersionRow,
    VersionKind,
};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionKind, SessionRow, SlotRow};
use cairn_state_machine::rows::spent::SpentWriteRow;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeDriveRow, NodeRow, VoterRow};
use cairn_state_machine::rows::upload::{
    BucketUploadsRow, PartRow, ReplacingPart, UploadChecksum, UploadId, UploadLedgerRow, UploadRetirementRow, UploadRow,
};
use cairn_state_machine::{Conditions, RowError};

use self::lifecycle::lifecycle;
use self::website::website;

fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(0x0102_0304_0506_0708), counter }
}

fn extent() -> ExtentId {
    ExtentId { write: write(9), ordinal: 2 }
}

fn version() -> VersionId {
    VersionId { index: LogIndex(0x1234), ordinal: 5 }
}

fn key() -> ObjectKey {
    ObjectKey::new("a/ä\0b").unwrap()
}

fn attributes() -> Attributes {
    Attributes {
        size: 70_000,
        etag: Etag { md5: [0xAB; 16], parts: Some(3) },
        profile: ProfileId(1),
        headers: ContentHeaders {
            content_type: Some("text/plain".into()),
            content_encoding: Some("gzip".into()),
            content_disposition: None,
            content_language: Some("de".into()),
            cache_control: None,
            expires: Some("never".into()),
            website_redirect: None,
            class: None,
        },
        metadata: vec![("colour".into(), "blue".into())],
        checksum: Some(Checksum { kind: ChecksumKind::Crc32c, digest: vec![1, 2, 3, 4], parts: None }),
        tags: Some(vec![("k".into(), "v".into())]),
        upload: None,
        lock: None,
        acl: None,
        encryption: None,
    }
}

fn acl() -> Acl {
    let grant = |grantee, permission| Grant { grantee, permission };
    let grants = vec![
        grant(Grantee::User("ab".into()), Permission::FullControl),
        grant(Grantee::Everyone, Permission::Read),
        grant(Grantee::Authenticated, Permission::Write),
        grant(Grantee::LogDelivery, Permission::WriteAcl),
        grant(Grantee::User("cd".into()), Permission::ReadAcl),
    ];
    Acl { owner: Some("cd".into()), grants }
}

fn retention() -> Retention {
    Retention { mode: RetentionMode::Compliance, until: WallTime(1_800_000_000_000) }
}

fn bucket_lock() -> BucketLock {
    BucketLock { default: Some(DefaultRetention { mode: RetentionMode::Governance, period: Period::Years(2) }) }
}

fn locked() -> Attributes {
    let lock = VersionLock { retention: Some(retention()), legal_hold: Some(false) };
    Attributes { lock: Some(lock), acl: Some(acl()), ..attributes() }
}

fn create_bucket(lock: Option<BucketLock>, acl: Option<Acl>) -> Operation {
    Operation::CreateBucket { name: BucketName::new("photos").unwrap(), owner: "AKIA".into(), lock, acl }
}

fn object() -> ObjectRow {
    let range = ExtentRange { extent: extent(), offset: 1, length: 70_000 };
    let kind = VersionKind::Object { attributes: attributes(), content: Content::Ranges(vec![range]) };
    ObjectRow {
        version: version(),
        null: false,
        modified: WallTime(1_700_000_000_123).into(),
        kind,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: None,
    }
}

fn upload() -> UploadId {
    UploadId(VersionId { index: LogIndex(0x1233), ordinal: 4 })
}

fn upload_row() -> UploadRow {
    UploadRow {
        initiated: WallTime(1_700_000_000_123).into(),
        initiator: "AKIA".into(),
        profile: ProfileId(1),
        headers: attributes().headers,
        metadata: attributes().metadata,
        tags: attributes().tags,
        checksum: Some(UploadChecksum { kind: ChecksumKind::Crc64Nvme, full_object: true }),
        lock: None,
        acl: None,
        encryption: None,
        writer: None,
    }
}

fn uploaded() -> ObjectRow {
    let attributes = Attributes { upload: Some(upload()), ..attributes() };
    let content = Content::Manifest(ManifestId(write(3)));
    ObjectRow { kind: VersionKind::Object { attributes, content }, ..object() }
}

fn manifest_of_parts() -> ManifestRow {
    let of = PartsSummary { upload: upload(), count: 10_000, last: 10_000, since: version() };
    ManifestRow {
        state: ManifestState::Referenced(2),
        pages: 157,
        bytes: 5 << 40,
        parts: Some(of),
        has_offloaded: None,
    }
}

fn shape() -> StripeShape {
    StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 6400, block_bytes: 4096 }
}

fn placed() -> Vec<PlacedChunk> {
    (1..4).map(|drive| PlacedChunk { drive: DriveId(drive), write: write(9) }).collect()
}

fn garbage() -> GarbageKey {
    let chunk = ChunkName { stripe: StripeId(write(9)), position: 2, write: write(11) };
    GarbageKey { index: LogIndex(77), chunk }
}

/// A visitor of one example of every row.
trait Examples {
    fn row<R: Row + PartialEq + Debug>(&mut self, name: &str, key: &R::Key, row: R)
    where
        R::Key: PartialEq + Debug;
}

#[expect(clippy::too_many_lines, reason = "one example per row")]
fn every_row(on: &mut impl Examples) {
    let cluster = ClusterRow {
        site: None,
        id: ClusterId(7),
        machine_version: 1,
        bootstrapped: WallTime(1),
        buckets_created: 300,
        full: None,
        default_history: None,
        leader_zone: None,
        upgraded_to_13: None,
        credential_salt: None,
    };
    on.row("cluster", &(), cluster.clone());
    let credential_salt = Some(CredentialSalt { random: [7; 32].into(), since: LogIndex(9) });
    on.row("cluster_with_salt", &(), ClusterRow { credential_salt, ..cluster.clone() });
    let upgraded_to_13 = Some(VersionId { index: LogIndex(9), ordinal: 0 });
    on.row("cluster_upgraded_to_13", &(), ClusterRow { upgraded_to_13, ..cluster.clone() });
    on.row("cluster_with_leader_zone", &(), ClusterRow { leader_zone: Some("east".into()), ..cluster.clone() });
    on.row("cluster_with_default_history", &(), ClusterRow { default_history: history::SETTINGS, ..cluster });
    let geometry = Geometry::new(4, 2).unwrap();
    on.row(
        "profile",
        &ProfileId::STANDARD,
        ProfileRow {
            class: "STANDARD".into(),
            geometry,
            drive_class: None,
            remote: None,
            domain: None,
            is_domain_inferred: None,
        },
    );
    let node = NodeRow {
        zone: "east".into(),
        joined: WallTime(2),
        voter: Some(1),
        no_vote_since: None,
        address: None,
        name: None,
    };
    on.row("node", &NodeId(10), node.clone());
    on.row("node_with_address", &NodeId(12), NodeRow { address: Some("10.0.0.1:7000".into()), ..node.clone() });
    on.row("node_without_vote", &NodeId(11), NodeRow { voter: None, no_vote_since: Some(LogIndex(62)), ..node });
    let drive = DriveRow {
        node: NodeId(10),
        weight: 465,
        state: DriveState::Draining,
        since: LogIndex(8),
        changed: WallTime(3),
        label: "/mnt/a".into(),
        class: None,
    };
    on.row("drive", &DriveId(1), drive);
    on.row("node_drive", &(NodeId(10), DriveId(1)), NodeDriveRow {});
    let session = SessionRow {
        kind: SessionKind::Repair,
        node: NodeId(10),
        registered: LogIndex(4),
        renewed: LogIndex(70_000),
        write_watermark: 12,
        read_watermark: LogIndex(69_000),
        completed_below: 40,
    };
    on.row("session", &SessionId(5), session);
    on.row("slot", &(SessionId(5), 1023), SlotRow { number: 2047, outcomes: vec![1, 2, 3].into() });
    on.row("lease", &Lease::Repair, LeaseRow { holder: SessionId(5), since: LogIndex(6) });
    on.row("voter", &1, VoterRow { checkpoint_index: LogIndex(60), node: None });
    on.row("member", &61, VoterRow { checkpoint_index: LogIndex(0), node: Some(NodeId(10)) });
    on.row("spent_write", &write(9), SpentWriteRow {});
    let name = BucketName::new("photos").unwrap();
    on.row("bucket_name", &name, BucketNameRow { id: BucketId(9 << 16) });
    let bucket = BucketRow {
        round: None,
        is_owner_only: None,
        name,
        created: WallTime(5),
        owner: "AKIA".into(),
        versioning: Versioning::Suspended,
        lock: None,
        quota: None,
        access_changed: None,
        rate_limit: None,
        has_offloaded: None,
        stamp_floor: None,
        backup: None,
        allows_remote: None,
        filling: None,
        migration: None,
        id_prefix: None,
    };
    on.row("bucket", &BucketId(9 << 16), bucket.clone());
    let backup = Some(cairn_state_machine::rows::backup::BucketBackup::Excluded);
    on.row("bucket_excluded", &BucketId(9 << 16), BucketRow { backup, allows_remote: Some(true), ..bucket });
    on.row("bucket_ledger", &BucketId(9 << 16), BucketLedgerRow { objects: 1, versions: 2, bytes: 1 << 40 });
    let ledger = DriveLedgerRow { chunks: 1, bytes: 6400, garbage_chunks: 2, garbage_bytes: 12_800, abandoned: None };
    on.row("drive_ledger", &DriveId(1), ledger);
    on.row("object", &(BucketId(9 << 16), key()), object());
    let marker = ObjectRow { kind: VersionKind::DeleteMarker, older_null: Some(version()), null: true, ..object() };
    on.row("object_marker", &(BucketId(9 << 16), key()), marker);
    let content = Content::Manifest(ManifestId(write(3)));
    let long = ObjectRow { kind: VersionKind::Object { attributes: attributes(), content }, ..object() };
    on.row("object_long", &(BucketId(9 << 16), key()), long);
    on.row("older_version", &(BucketId(9 << 16), key(), version()), OlderVersionRow(object()));
    let manifest = |state| ManifestRow { state, pages: 3, bytes: 1 << 33, parts: None, has_offloaded: None };
    on.row("manifest_pending", &ManifestId(write(3)), manifest(ManifestState::Pending(SessionId(5))));
    on.row("manifest_referenced", &ManifestId(write(3)), manifest(ManifestState::Referenced(2)));
    on.row("manifest_retiring", &ManifestId(write(3)), manifest(ManifestState::Retiring));
    let ranges = vec![ExtentRange { extent: extent(), offset: 0, length: 16 << 20 }; 2];
    on.row("manifest_page", &(ManifestId(write(3)), 2), ManifestPageRow { offset: 1 << 32, ranges });
    let here = ExtentPlace::Inline { bytes: vec![1, 2].into(), hash: [7; 32] };
    let extent_row =
        |place| ExtentRow { place, length: 2, references: 1, profile: ProfileId(0), frames: None, copy: None };
    on.row("extent_inline", &extent(), extent_row(here));
    on.row("extent_stripe", &extent(), extent_row(ExtentPlace::Stripe { stripe: StripeId(write(9)), offset: 4096 }));
    on.row("stripe", &StripeId(write(9)), StripeRow { shape: shape(), positions: placed(), profile: None });
    on.row("stripe_live", &StripeId(write(9)), StripeLiveRow { extents: 64, bytes: 1 << 20, copied: None });
    let inline_row = InlineExtentRow {
        bucket: BucketId(9 << 16),
        key: key(),
        version: Some(version()),
        part: None,
        encrypted: None,
    };
    on.row("inline", &extent(), inline_row.clone());
    on.row("inline_part", &extent(), InlineExtentRow { version: None, part: Some(10_000), ..inline_row });
    on.row("inline_ledger", &(), InlineLedgerRow { extents: 1 << 20, bytes: 64 << 20 });
    let frames = Some(Frames { logical_length: 300_000, stored_lengths: vec![1, 1] });
    let in_stripe = ExtentPlace::Stripe { stripe: StripeId(write(9)), offset: 4096 };
    on.row("extent_compressed", &extent(), ExtentRow { frames, ..extent_row(in_stripe) });
    on.row("compression_ledger", &(), CompressionLedgerRow { logical_bytes: 1 << 40, stored_bytes: 1 << 30 });
    on.row("garbage", &garbage(), GarbageRow { drive: DriveId(2), bytes: 6400 });
    on.row("retirement", &ManifestId(write(3)), RetirementRow { next_page: 1 });
    on.row("object_uploaded", &(BucketId(9 << 16), key()), uploaded());
    on.row("manifest_of_parts", &ManifestId(write(3)), manifest_of_parts());
    let part = |number, content| ManifestPart { number, size: 1 << 33, checksum: attributes().checksum, content };
    let range = ExtentRange { extent: extent(), offset: 1, length: 16 << 20 };
    let parts = vec![
        part(1, Content::Ranges(vec![range; 8])),
        part(10_000, Content::Manifest(ManifestId(write(4)))),
        ManifestPart { number: 10_000, size: 0, checksum: None, content: Content::Ranges(vec![]) },
    ];
    on.row("manifest_parts", &(ManifestId(write(3)), 2), ManifestPartsRow { offset: 1 << 41, parts });
    on.row("upload", &(BucketId(9 << 16), key(), upload()), upload_row());
    let part_row = |checksum, content| PartRow {
        version: version(),
        modified: WallTime(1_700_000_000_123),
        size: 5 << 30,
        md5: [0xAB; 16],
        checksum,
        content,
    };
    on.row("part", &(upload(), 10_000), part_row(attributes().checksum, Content::Ranges(vec![range; 8])));
    on.row("part_long", &(upload(), 1), part_row(None, Content::Manifest(ManifestId(write(4)))));
    let replaced = ReplacingPart { number: 7, version: version() };
    on.row("upload_ledger", &upload(), UploadLedgerRow { parts: 10_000, bytes: 5 << 40, replaced: Some(replaced) });
    on.row("bucket_uploads", &BucketId(9 << 16), BucketUploadsRow { uploads: 3, bytes: 5 << 40, parts: 700 });
    on.row("upload_retirement", &upload(), UploadRetirementRow { next_part: 64 });
    let tags = BucketConfig::Tags(vec![("k".into(), "v".into())]);
    on.row("bucket_config_tags", &(BucketId(9 << 16), ConfigKind::Tags), BucketConfigRow { config: tags });
    let rule = CorsRule {
        id: Some("one".into()),
        origins: vec!["https://*.example.org".into()],
        methods: vec!["GET".into(), "PUT".into()],
        headers: vec!["x-amz-*".into()],
        exposed: vec!["etag".into()],
        max_age_seconds: Some(3000),
    };
    let block = PublicAccessBlock { block_acls: true, ignore_acls: false, block_policy: true, restrict: false };
    for (name, config) in [
        ("bucket_config_acl", BucketConfig::Acl(acl())),
        ("bucket_config_cors", BucketConfig::Cors(vec![rule, CorsRule::default()])),
        ("bucket_config_policy", BucketConfig::Policy("{}".into())),
        ("bucket_config_public_access", BucketConfig::PublicAccess(block)),
        ("bucket_config_ownership", BucketConfig::Ownership(Ownership::OwnerPreferred)),
    ] {
        on.row(name, &(BucketId(9 << 16), config.kind()), BucketConfigRow { config });
    }
    let name = BucketName::new("photos").unwrap();
    let (owner, lock) = ("AKIA".into(), Some(bucket_lock()));
    let bucket = BucketRow {
        round: None,
        is_owner_only: None,
        name,
        created: WallTime(5),
        owner,
        versioning: Versioning::Enabled,
        lock,
        quota: None,
        access_changed: None,
        rate_limit: None,
        has_offloaded: None,
        stamp_floor: None,
        backup: None,
        allows_remote: None,
        filling: None,
        migration: None,
        id_prefix: None,
    };
    on.row("bucket_locked", &BucketId(9 << 16), bucket);
    for (name, config) in [
        ("bucket_config_lifecycle", BucketConfig::Lifecycle(lifecycle())),
        ("bucket_config_website", BucketConfig::Website(website())),
        ("bucket_config_logging", logging::config()),
    ] {
        on.row(name, &(BucketId(9 << 16), config.kind()), BucketConfigRow { config });
    }
    let content = Content::Ranges(vec![]);
    let kind = VersionKind::Object { attributes: Attributes { size: 0, ..locked() }, content };
    on.row("object_locked", &(BucketId(9 << 16), key()), ObjectRow { kind, ..object() });
    let (lock, acl) = (locked().lock, Some(acl()));
    on.row("upload_locked", &(BucketId(9 << 16), key(), upload()), UploadRow { lock, acl, ..upload_row() });
    repair::rows(on);
    clock::rows(on);
    backup::rows(on);
    backup::pack_rows(on);
    administration::rows(on);
    identity::rows(on);
    profiles::rows(on);
    encryption::rows(on);
    version_12::rows(on);
    version_13::rows(on);
    history::rows(on);
    consumers::rows(on);
    migration::rows(on);
    foreign_ids::rows(on);
}

/// One example of every operation, each with its name.
#[expect(clippy::too_many_lines, reason = "one example per operation")]
fn every_operation() -> Vec<(&'static str, Operation)> {
    let drives = || vec![NewDrive { id: DriveId(1), weight: 465, label: "/mnt/a".into() }];
    let (bucket, session) = (BucketId(9 << 16), SessionId(5));
    let (stripe, manifest) = (StripeId(write(9)), ManifestId(write(3)));
    let in_stripe =
        NewExtent { id: extent(), length: 70_000, place: NewPlace::Stripe { stripe, offset: 4096 }, frames: None };
    let inline = NewExtent { id: extent(), length: 2, place: NewPlace::Inline(vec![1, 2].into()), frames: None };
    let put = |content, conditions| Operation::PutObject {
        bucket,
        key: key(),
        attributes: attributes(),
        content,
        conditions,
        session,
    };
    let conditions = Conditions {
        if_match: Some(EtagCondition::OneOf(vec![Etag { md5: [1; 16], parts: None }])),
        if_none_match: Some(EtagCondition::Any),
        size: Some(5),
        modified: Some(WallTime(6)),
        revision: None,
        replica: None,
    };
    let delete = |version| Operation::DeleteObject {
        bucket,
        key: key(),
        version,
        conditions: Conditions::default(),
        bypass: None,
    };
    let form = Operation::Bootstrap {
        cluster: ClusterId(7),
        node: NodeId(10),
        zone: String::new(),
        drives: drives(),
        standard: Geometry::new(4, 2).unwrap(),
        access_key: "AKIA".into(),
        encrypted_secret: vec![9; 5].into(),
        voter: 1,
    };
    let range = ByteRange { from: 1 << 33, length: 70_000 };
    let (from, to) = (placed()[0], PlacedChunk { drive: DriveId(4), write: write(12) });
    let mut all = vec![
        ("bootstrap", form),
        ("put_root_key", Operation::PutRootKey { id: "AKIA".into(), encrypted_secret: vec![9].into() }),
        ("register_session", Operation::RegisterSession { id: session, kind: SessionKind::Gateway, node: NodeId(10) }),
        ("renew_session", Operation::RenewSession { id: session, write_watermark: 12, read_watermark: LogIndex(40) }),
        ("end_session", Operation::EndSession { id: session, last_renewal: None }),
        ("expire_session", Operation::EndSession { id: session, last_renewal: Some(LogIndex(40)) }),
        ("take_lease", Operation::TakeLease { lease: Lease::Repair, session }),
        ("register_drives", Operation::RegisterDrives { node: NodeId(10), drives: drives() }),
        (
            "set_drive_state",
            Operation::SetDriveState { drive: DriveId(1), from: DriveState::Active, to: DriveState::Lost },
        ),
        ("report_checkpoint", Operation::ReportCheckpoint { voter: 1, index: LogIndex(60) }),
        ("create_bucket", create_bucket(None, None)),
        ("delete_bucket", Operation::DeleteBucket { id: bucket }),
        ("set_versioning", Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }),
        ("create_stripe", Operation::CreateStripe { id: stripe, shape: shape(), positions: placed() }),
        ("finalize_stripe", Operation::FinalizeStripe { id: stripe }),
        ("put_in_stripe", put(NewContent::Extents(vec![in_stripe.clone()]), conditions)),
        ("put_inline", put(NewContent::Extents(vec![inline]), Conditions::default())),
        ("put_manifest", put(NewContent::Manifest(manifest), Conditions::default())),
        (
            "put_shared",
            put(
                NewContent::Shared { bucket, key: key(), version: version(), range: None, at: None },
                Conditions::default(),
            ),
        ),
        ("delete_newest", delete(VersionChoice::Newest)),
        ("delete_null", delete(VersionChoice::Null)),
        ("delete_version", delete(VersionChoice::Exactly(version()))),
        (
            "add_manifest_page",
            Operation::AddManifestPage { manifest, page: 2, extents: vec![in_stripe], profile: ProfileId(0) },
        ),
        ("abandon_manifest", Operation::AbandonManifest { manifest, session }),
        ("retire_page", Operation::RetirePage { manifest, page: 1 }),
        ("move_position", Operation::MovePosition { stripe, position: 0, from, to }),
        ("move_extent", Operation::MoveExtent { extent: extent(), from: None, stripe, offset: 64 }),
        ("condemn", Operation::Condemn { chunk: garbage().chunk, drive: DriveId(2) }),
        ("garbage_collected", Operation::GarbageCollected { garbage: vec![garbage()] }),
        (
            "create_upload",
            Operation::CreateUpload {
                bucket,
                key: key(),
                initiator: "AKIA".into(),
                profile: ProfileId(0),
                headers: attributes().headers,
                metadata: attributes().metadata,
                tags: attributes().tags,
                checksum: upload_row().checksum,
                lock: None,
                acl: None,
                encryption: None,
            },
        ),
        (
            "put_part",
            Operation::PutPart {
                bucket,
                key: key(),
                upload: upload(),
                number: 10_000,
                size: 70_000,
                md5: [0xAB; 16],
                checksum: attributes().checksum,
                content: NewContent::Shared { bucket, key: key(), version: version(), range: Some(range), at: None },
                session,
            },
        ),
        ("abort_upload", Operation::AbortUpload { bucket, key: key(), upload: upload() }),
        (
            "add_parts_page",
            Operation::AddPartsPage {
                manifest,
                page: 2,
                bucket,
                key: key(),
                upload: upload(),
                parts: vec![CompletedPart { number: 10_000, version: version() }],
            },
        ),
        (
            "complete_upload",
            Operation::CompleteUpload {
                bucket,
                key: key(),
                upload: upload(),
                manifest,
                etag: attributes().etag,
                checksum: attributes().checksum,
                conditions: Conditions::default(),
                session,
            },
        ),
        ("retire_upload", Operation::RetireUpload { upload: upload() }),
        (
            "add_shared_page",
            Operation::AddSharedPage { manifest, page: 2, bucket, key: key(), version: version(), range, at: None },
        ),
        (
            "set_object_tags",
            Operation::SetObjectTags { bucket, key: key(), version: VersionChoice::Null, tags: attributes().tags },
        ),
        (
            "put_bucket_config",
            Operation::PutBucketConfig { id: bucket, config: BucketConfig::Tags(vec![("k".into(), "v".into())]) },
        ),
        ("remove_bucket_config", Operation::RemoveBucketConfig { id: bucket, kind: ConfigKind::Tags }),
        ("register_node", Operation::RegisterNode { node: NodeId(11), zone: "west".into(), drives: drives() }),
        ("add_member", Operation::AddMember { node: NodeId(11) }),
        ("promote_to_voter", Operation::PromoteToVoter { voter: 61 }),
        ("remove_member", Operation::RemoveMember { member: 61 }),
        ("create_locked_bucket", create_bucket(Some(bucket_lock()), Some(acl()))),
        (
            "delete_bypassing",
            Operation::DeleteObject {
                bucket,
                key: key(),
                version: VersionChoice::Null,
                conditions: Conditions::default(),
                bypass: Some(Bypass::Governance),
            },
        ),
        ("lock_bucket", Operation::LockBucket { id: bucket, lock: bucket_lock() }),
        ("lock_bucket_only", Operation::LockBucket { id: bucket, lock: BucketLock::default() }),
        (
            "set_retention",
            Operation::SetRetention {
                bucket,
                key: key(),
                version: VersionChoice::Exactly(version()),
                retention: Some(retention()),
                bypass: Some(Bypass::Governance),
            },
        ),
        ("set_legal_hold", Operation::SetLegalHold { bucket, key: key(), version: VersionChoice::Newest, held: true }),
        (
            "set_object_acl",
            Operation::SetObjectAcl { bucket, key: key(), version: VersionChoice::Newest, acl: Some(acl()) },
        ),
        ("upgrade_state_machine", Operation::UpgradeStateMachine { to: 5 }),
    ];
    all.extend([repair::operations(), clock::operations(), backup::operations(), profiles::operations()].concat());
    all.extend(administration::operations().into_iter().chain(identity::operations()));
    all.extend(encryption::operations());
    all.extend(version_12::operations());
    all.extend(version_13::operations());
    all.push(("move_drive", Operation::MoveDrive(DriveMove { drive: DriveId(4), from: NodeId(10), to: NodeId(11) })));
    all.extend(history::operations());
    all.extend(consumers::operations());
    all.extend(migration::operations());
    all.push(("import_with_foreign_id", foreign_ids::import()));
    all.extend(backup::pack_operations());
    all
}

fn batch_of(operations: Vec<Operation>) -> Batch {
    let request = Some(RequestId { session: SessionId(5), number: 41, lowest_pending: 40 });
    let proposals = vec![
        Proposal { request, operations, authors: None },
        Proposal { request: None, operations: vec![], authors: None },
    ];
    // Use version 10, with which release 0.1.0 wrote the golden files.
    Batch { machine_version: 10, time: WallTime(1_700_000_000_123), proposals, confirmed_time: None }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn compare_with_golden(file: &str, now: &str) {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../golden").join(file);
    if std::env::var_os("CAIRN_GOLDEN").is_some_and(|value| value == "write") {
        std::fs::write(&path, now).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    for (golden, now) in golden.lines().zip(now.lines()) {
        assert_eq!(golden, now, "the on-disk format has changed");
    }
    assert_eq!(golden.lines().count(), now.lines().count(), "{file} has a different number of examples");
}

#[test]
fn golden_rows() {
    struct Lines(String);
    impl Examples for Lines {
        fn row<R: Row + PartialEq + Debug>(&mut self, name: &str, key: &R::Key, row: R)
        where
            R::Key: PartialEq + Debug,
        {
            writeln!(self.0, "{name} {} {}", hex(&R::key(key)), hex(&row.encode())).unwrap();
        }
    }
    let mut lines = Lines(String::new());
    every_row(&mut lines);
    compare_with_golden("rows.txt", &lines.0);
}

#[test]
fn golden_operations() {
    let mut lines = String::new();
    for (name, operation) in every_operation() {
        let mut bytes = Vec::new();
        write_cbor(&operation, &mut bytes);
        writeln!(lines, "{name} {}", hex(&bytes)).unwrap();
    }
    let batch = batch_of(every_operation().into_iter().map(|(_, operation)| operation).take(3).collect());
    writeln!(lines, "batch {}", hex(&batch.encode())).unwrap();
    let lagging = Batch { confirmed_time: Some(WallTime(1_600_000_000_000)), ..batch };
    writeln!(lines, "batch_with_confirmed_time {}", hex(&lagging.encode())).unwrap();
    writeln!(lines, "batch_with_note {}", hex(&version_13::batch().encode())).unwrap();
    compare_with_golden("operations.txt", &lines);
}

#[test]
fn golden_outcomes() {
    let mut lines = String::new();
    for (name, outcome) in outcomes::every_outcome() {
        let mut bytes = Vec::new();
        write_cbor(&outcome, &mut bytes);
        assert_eq!(read_cbor::<Outcome>(&bytes).unwrap(), outcome);
        writeln!(lines, "{name} {}", hex(&bytes)).unwrap();
    }
    compare_with_golden("outcomes.txt", &lines);
}

/// Rewinds and forks store these messages in rows, so releases that worded one differently would diverge.
#[test]
fn golden_rejection_messages() {
    let mut lines = String::new();
    for (name, outcome) in outcomes::every_outcome() {
        if let Outcome::Rejected(rejection) = outcome {
            writeln!(lines, "{name} {rejection}").unwrap();
        }
    }
    compare_with_golden("rejections.txt", &lines);
}
