//! An operator's changes, which are concurrent with the model's requests. The model does not depend on whether they succeed.

use std::time::Duration;

use cairn_repair::scan::drive_states;
use cairn_state_machine::Operation;
use serde_json::json;
use tokio::time::sleep;

use super::generator::{ENCRYPTIONS, Kind};
use super::request::{EXPIRES_IF_CURRENT, EXPIRES_IF_NONCURRENT, Request};
use super::wire::{self, Call};
use super::{ModelClient, admin, bucket_name, describe, random_node};
use crate::cluster::recovery::{BACKUP_DIR, KEY};
use crate::cluster::tables::WAREHOUSE;
use crate::coverage;

/// The classes into which a bucket is re-encoded, and to which lifecycle rules move versions.
pub const NARROW: &str = "NARROW";
pub const COLD: &str = "COLD";
const CLOUD: &str = "CLOUD";

const HOST: &str = "www.example.org";

const PAST: &str = "<Date>2020-01-01T00:00:00Z</Date>";

#[rustfmt::skip]
const KINDS: [Kind; 7] =
    [Kind::History, Kind::History, Kind::Profile, Kind::Compression, Kind::Expiration, Kind::Tiers, Kind::RemoteClass];

/// The settings that change in the bucket of the table catalog.
const WAREHOUSE_KINDS: [Kind; 6] =
    [Kind::Versioning, Kind::Encryption, Kind::Profile, Kind::Compression, Kind::Tiers, Kind::RemoteClass];

/// Long enough for the lifecycle job and the backup job to run once each.
const OFFLOAD_TIME: Duration = Duration::from_secs(3);

impl ModelClient<'_> {
    /// Queues the one-time setup requests of the selected features.
    pub(super) async fn plan_setup(&mut self) {
        if self.generator.has(Kind::Tiers) {
            let view = random_node(self.world, &mut self.generator.rng).await.log.read_stale();
            let drives = Vec::from_iter(drive_states(&view).unwrap().keys().skip(1).map(ToString::to_string));
            self.setup.extend([
                admin("POST", "drives/class", &json!({"drives": drives, "class": "hdd"})),
                admin("POST", "profiles", &json!({"class": COLD, "geometry": "2+2", "drive_class": "hdd"})),
            ]);
        }
        let data = self.generator.has(Kind::Backup);
        if data || self.generator.has(Kind::RemoteClass) {
            let backup = json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": 0, "data": data});
            self.setup.push_back(admin("POST", "backup/external", &backup));
            if !self.generator.has(Kind::Standby) {
                self.setup.push_back(admin("POST", "profiles/remote", &json!({"class": CLOUD})));
            }
        }
    }

    pub(super) async fn change_settings(&mut self) {
        let (kind, bucket) = match self.generator.has(Kind::Tables) && self.generator.one_in(3) {
            true => (self.generator.pick(&WAREHOUSE_KINDS), WAREHOUSE.into()),
            false => (self.generator.pick(&KINDS), bucket_name(self.bucket)),
        };
        if self.generator.has(kind) && self.generator.one_in(2) {
            if kind == Kind::RemoteClass {
                self.allow_remote(&bucket).await;
            }
            let call = self.setting(kind, &bucket);
            let response = self.call(&call).await;
            coverage::operation(&format!("Set{kind:?}"), describe(response.as_ref()));
        } else if self.setup.is_empty() && self.generator.one_in(8) {
            self.replace_salt().await;
        } else if self.setup.is_empty() {
            self.move_host_name(&bucket).await;
        } else {
            self.continue_setup().await;
        }
    }

    /// The requests in flight must then be authorized again. This is only the last step of a rotation, because a simulated machine
    /// has no file in which a new peer secret would survive a restart.
    async fn replace_salt(&mut self) {
        let node = random_node(self.world, &mut self.generator.rng).await;
        let replaced = node.log.propose(vec![Operation::ReplaceCredentialSalt([7; 32].into())]).await;
        coverage::operation("ReplaceCredentialSalt", if replaced.is_ok() { "done" } else { "failed" });
    }

    /// Assigns a host name to a bucket, or removes it. All buckets compete for the one name.
    async fn move_host_name(&mut self, bucket: &str) {
        let (name, call) = match self.generator.one_in(3) {
            true => ("RemoveWebsiteHost", admin("DELETE", &format!("website-hosts/{HOST}"), &json!({}))),
            false => ("AddWebsiteHost", admin("POST", "website-hosts", &json!({"bucket": bucket, "host": HOST}))),
        };
        let response = self.call(&call).await;
        coverage::operation(name, describe(response.as_ref()));
    }

    pub(super) async fn continue_setup(&mut self) {
        let Some(call) = self.setup.front().cloned() else { return };
        match self.call(&call).await {
            Some((200 | 201, ..)) => drop(self.setup.pop_front()),
            // These requests fail until the upgrade is finalized or the backup location is available. Move them to the back of
            // the queue, so that they do not delay the setup of replication.
            _ if call.path.ends_with("/external") || call.path.ends_with("/remote") => self.setup.rotate_left(1),
            _ => {}
        }
    }

    async fn allow_remote(&mut self, bucket: &str) {
        self.call(&admin("POST", "profiles/remote/bucket", &json!({"bucket": bucket, "allowed": true}))).await;
    }

    /// Adds a lifecycle rule for the remote class, and waits. Without the wait, most objects and rules would be replaced before a
    /// transition.
    pub(super) async fn offload(&mut self) {
        if self.generator.has(Kind::Tables) {
            self.allow_remote(WAREHOUSE).await;
            self.call(&Self::lifecycle(WAREHOUSE, Some(CLOUD))).await;
        }
        self.allow_remote(&bucket_name(self.bucket)).await;
        if let Some((200, ..)) = self.call(&Self::lifecycle(&bucket_name(self.bucket), Some(CLOUD))).await {
            sleep(OFFLOAD_TIME).await;
            self.observe_rows().await;
        }
    }

    /// Snapshots and forks the warehouse, if the seed has those features. Returns all buckets that must have its objects.
    pub async fn copy_warehouse(&mut self) -> Vec<String> {
        let mut buckets = vec![WAREHOUSE.to_owned()];
        for (kind, path, bucket) in [
            (Kind::Snapshot, "history/snapshots", format!("{WAREHOUSE}--copy-s3alias")),
            (Kind::Fork, "history/fork", "copy".into()),
        ] {
            if self.generator.has(kind) {
                self.until_success(&admin("POST", path, &json!({"bucket": WAREHOUSE, "name": "copy"}))).await;
                self.features.add_to_tables(kind);
                buckets.push(bucket);
            }
        }
        buckets
    }

    fn setting(&mut self, kind: Kind, bucket: &str) -> Call {
        let configure = |name, value: &str| wire::encode(bucket, &Request::Configure(name, Some(value.into())));
        let generator = &mut self.generator;
        let is_rare = generator.one_in(3);
        let (path, request) = match kind {
            Kind::History => {
                let settings = if generator.one_in(6) { json!({"off": true}) } else { json!({"window_seconds": 2}) };
                ("history/settings", json!({"bucket": bucket, "settings": settings}))
            }
            Kind::Versioning => return configure("versioning", if is_rare { "Suspended" } else { "Enabled" }),
            Kind::Encryption => return configure("encryption", generator.pick(&ENCRYPTIONS)),
            Kind::Profile if is_rare => {
                ("profiles", json!({"class": NARROW, "geometry": generator.pick(&["1+2", "2+2"])}))
            }
            Kind::Profile => {
                ("profiles/bucket", json!({"bucket": bucket, "class": generator.pick(&[NARROW, NARROW, "STANDARD"])}))
            }
            Kind::Compression => {
                let compression = generator.pick(&["off", "on", "encrypted", "encrypted"]);
                ("buckets/compression", json!({"bucket": bucket, "compression": compression}))
            }
            Kind::Tiers | Kind::RemoteClass if is_rare => return Self::lifecycle(bucket, Some("STANDARD")),
            Kind::Tiers => return Self::lifecycle(bucket, Some(COLD)),
            Kind::RemoteClass => return Self::lifecycle(bucket, Some(CLOUD)),
            _ => return Self::lifecycle(bucket, None),
        };
        admin("POST", path, &request)
    }

    /// Expires the versions with two special tags, and moves all others to `class`.
    fn lifecycle(bucket: &str, class: Option<&str>) -> Call {
        let rule = |tag: Option<u32>, actions: String| {
            let filter = tag.map(|tag| format!("<Tag><Key>t</Key><Value>{tag}</Value></Tag>")).unwrap_or_default();
            format!("<Rule><ID>{tag:?}</ID><Status>Enabled</Status><Filter>{filter}</Filter>{actions}</Rule>")
        };
        let noncurrent = |action: &str, rest: &str| {
            format!("<NoncurrentVersion{action}><NoncurrentDays>1</NoncurrentDays>{rest}</NoncurrentVersion{action}>")
        };
        let mut rules = rule(Some(EXPIRES_IF_CURRENT), format!("<Expiration>{PAST}</Expiration>"));
        rules += &rule(Some(EXPIRES_IF_NONCURRENT), noncurrent("Expiration", ""));
        if let Some(class) = class.map(|class| format!("<StorageClass>{class}</StorageClass>")) {
            rules += &rule(None, format!("<Transition>{PAST}{class}</Transition>{}", noncurrent("Transition", &class)));
        }
        let document = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        Call::new("PUT", format!("/{bucket}"), "lifecycle=", document)
    }
}
