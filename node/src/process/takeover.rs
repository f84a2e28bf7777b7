//! Imports the identities and buckets from MinIO's drives before the server reports ready (`docs/design/events.md#taking-over-minios-drives`).
//!
//! The steps are safe to repeat, and each start repeats them until a row records completion. No client is served before that, so
//! a repetition cannot undo a client's change.

use std::sync::Arc;

use anyhow::Context as _;
use cairn_admin_api::api::migration::StartMigrationRequest;
use cairn_admin_api::api::target::{PutTargetRequest, TargetKind};
use cairn_admin_api::format::counted;
use cairn_admin_api::{Empty, endpoints};
use cairn_apply::{BucketCopy, MinioImport, admin, omitted_quota};
use cairn_core::{BucketName, WallTime};
use cairn_migration::OpenDrives;
use cairn_minio_drives::Drives;
use cairn_state_machine::rows::takeover::{TakeoverRow, UsageDigests};
use cairn_state_machine::{Operation, Outcome, Row};

use crate::config::import::{has_minio_auto_encryption, is_minio_root_disabled, master_key, minio_root_user};
use crate::imports::{Imports, TAKEOVER_ADDRESS, TAKEOVER_TARGET};
use crate::start::NodeRuntime;
use crate::terminal;

const DEFAULT_ENCRYPTION: &str = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
    <SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";

/// What a takeover imports from MinIO's drives, apart from the objects.
pub(super) struct Plan {
    drives: Arc<Drives>,
    identities: MinioImport,
    buckets: Vec<(String, BucketCopy)>,
}

impl Plan {
    /// Reads the plan from MinIO's drives, and changes nothing.
    pub fn read(imports: &Imports, now: WallTime) -> anyhow::Result<Self> {
        let drives = imports.open(TAKEOVER_ADDRESS)?;
        let root_user = (!is_minio_root_disabled()).then(minio_root_user).transpose()?;
        let identities = MinioImport::from_tables(drives.identities()?, root_user.as_deref(), now);
        let encrypts_all = has_minio_auto_encryption() && master_key()?.is_some();
        let mut buckets = Vec::new();
        for name in drives.buckets()?.into_iter().filter(|name| BucketName::new(name).is_ok()) {
            let advice = || {
                format!("cannot read the settings of bucket {name}; heal it with MinIO, or move its directories away")
            };
            let mut settings = drives.bucket_settings(&name).with_context(advice)?;
            if encrypts_all {
                settings.entry("encryption").or_insert_with(|| DEFAULT_ENCRYPTION.to_owned());
            }
            let mut copy = BucketCopy::from_minio_files(&name, |subresource| settings.get(subresource).cloned())?;
            copy.omitted.extend(settings.get("quota").and_then(|quota| omitted_quota(quota, &name)));
            buckets.push((name, copy));
        }
        Ok(Self { drives, identities, buckets })
    }

    async fn apply(mut self, runtime: &NodeRuntime) -> anyhow::Result<()> {
        let print = |line: String| terminal::print(line.replace(char::is_control, " "));
        print(format!(
            "Taking over MinIO's drives: {}; {}",
            self.drives.layout(),
            counted(self.buckets.len(), "bucket")
        ));
        let digests = UsageDigests(self.drives.usage_digests()?);
        // Let the import overwrite any identity that already exists. The store is new, so only an interrupted takeover can have
        // created one, and release 0.2.0 did not mark those as imported.
        self.identities.setup.adopt_identities();
        let report = self.identities.setup.apply(runtime, false).await.context("cannot import the identities")?;
        print(format!("  identities   {}", report.summary()));
        self.identities.omitted.iter().for_each(|omission| print(format!("  not copied   {omission}")));
        if is_minio_root_disabled() {
            terminal::print("  not copied   MinIO's root key: MINIO_API_ROOT_ACCESS disables it");
        }
        if has_minio_auto_encryption() {
            terminal::print("  not copied   MINIO_KMS_AUTO_ENCRYPTION: each bucket needs default encryption instead");
        }
        let target = PutTargetRequest {
            name: TAKEOVER_TARGET.to_owned(),
            kind: TargetKind::Files,
            url: TAKEOVER_ADDRESS.to_owned(),
            replace: true,
            ..PutTargetRequest::default()
        };
        admin(runtime, endpoints::PUT_TARGET, &target).await?;
        let started = admin(runtime, endpoints::LIST_MIGRATIONS, &Empty {}).await?;
        for (name, copy) in self.buckets {
            copy.omitted.iter().for_each(|omission| print(format!("  not copied   bucket {name}: {omission}")));
            if started.iter().all(|migration| migration.bucket != name) {
                let target = TAKEOVER_TARGET.to_owned();
                let request =
                    StartMigrationRequest { bucket: name.clone(), source_bucket: name, target, ..Default::default() };
                copy.start(runtime, &request).await?;
            }
        }
        if let Some(Outcome::Rejected(rejection)) =
            runtime.client().propose(vec![Operation::RecordTakeover(digests)]).await?.pop()
        {
            return Err(rejection.into());
        }
        terminal::print("  objects      are served at once and copied in the background; see `cairn migrate status`");
        terminal::print("  old files    stay as they are; to free their space, see `cairn migrate prune --help`\n");
        Ok(())
    }
}

/// Completes the takeover if necessary, and prints what was not copied from MinIO's drives. After the takeover, the server can
/// start without those drives.
pub(super) async fn complete(runtime: &NodeRuntime) -> anyhow::Result<()> {
    let status = runtime.admin.status();
    let imports = &status.imports;
    let recorded = TakeoverRow::get(&runtime.client().read().await?, &())?;
    if recorded.is_none() {
        let takeover = async { Plan::read(imports, status.clock.wall())?.apply(runtime).await };
        takeover.await.context("cannot take over MinIO's drives")?;
    }
    status.uncopied_from_minio().await?.iter().for_each(terminal::notice);
    Ok(())
}
