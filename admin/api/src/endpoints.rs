//! The table of endpoints. The client, the router and the OpenAPI document are all derived from it.

use core::marker::PhantomData;
use std::time::Duration;

use http::{Method, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::api::{
    Empty, alert, audit, backup, bucket, clients, clock, console, consumer, drain, drive, history, identity, jobs, kms,
    limit, log, metrics, migration, node, placement, profile, quarantine, raft, rebalance, recovery, repair, report,
    secret, space, sso, standby, status, target, trace, unreadable, upgrade, website,
};

/// The common prefix of all paths.
pub const PREFIX: &str = "/.cairn/v1/";

/// A placeholder for [`Route::action`]: the endpoint has no fixed action. Its handler derives the `iam:` actions and the entities
/// from the request, and authorizes them itself.
pub const IDENTITY: &str = "identity";

/// Endpoints below this path are authorized against the bucket that the request names, not against the cluster.
const BUCKET_SCOPE: &str = "history/";

/// For endpoints below this path, a caller who lacks permission for the action sees only their own usage.
const OWN_SCOPE: &str = "usage/";

/// At this endpoint, a caller of another account than the default one reads the audit trail of that account.
const LOG_PATH: &str = "log";

/// The client's timeout for a read.
const SHORT: Duration = Duration::from_secs(30);

/// The client's timeout for a change, or for a read that scans all stripes.
const LONG: Duration = Duration::from_secs(300);

/// The description of an endpoint, without its Rust types.
#[derive(Debug)]
pub struct Route {
    /// The name of its constant in this module.
    pub name: &'static str,
    /// What it does.
    pub summary: &'static str,
    pub method: Method,
    /// The path below [`PREFIX`]. It may end with one `{parameter}`.
    pub path: &'static str,
    /// The status of a successful response.
    pub status: StatusCode,
    /// How long a client waits for the response.
    pub timeout: Duration,
    /// The `cairn:` action that the caller needs, or [`IDENTITY`].
    pub action: &'static str,
    pub(crate) request_schema: fn(&mut SchemaGenerator) -> Schema,
    pub(crate) response_schema: fn(&mut SchemaGenerator) -> Schema,
}

/// Where the fields of a request are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The request has one field, which follows a fixed prefix in the path.
    Path {
        /// The path up to the parameter.
        prefix: &'static str,
        /// The name of the field.
        name: &'static str,
    },
    /// In the query string.
    Query,
    /// In a JSON body.
    Body,
}

impl Route {
    /// Whether the handler authorizes the caller, because the resource depends on the request.
    pub fn is_authorized_by_handler(&self) -> bool {
        self.action == IDENTITY
            || self.path == LOG_PATH
            || self.path.starts_with(BUCKET_SCOPE)
            || self.path.starts_with(OWN_SCOPE)
    }

    pub fn input(&self) -> Input {
        match self.path.split_once('{') {
            Some((prefix, name)) => Input::Path { prefix, name: name.trim_end_matches('}') },
            None if self.method == Method::GET => Input::Query,
            None => Input::Body,
        }
    }
}

/// An endpoint with its request and response types.
#[derive(Debug)]
pub struct Endpoint<Request, Response> {
    /// Its description.
    pub route: &'static Route,
    types: PhantomData<fn(Request) -> Response>,
}

macro_rules! endpoints {
    ($(#[doc = $summary:literal] $name:ident: $method:ident $path:literal, $request:ty => $status:ident $response:ty, $timeout:ident, $action:expr;)*) => {
        $(
            #[doc = $summary]
            pub const $name: Endpoint<$request, $response> = {
                static ROUTE: Route = Route {
                    name: stringify!($name),
                    summary: $summary.trim_ascii(),
                    method: Method::$method,
                    path: $path,
                    status: StatusCode::$status,
                    timeout: $timeout,
                    action: $action,
                    request_schema: <$request>::json_schema,
                    response_schema: SchemaGenerator::subschema_for::<$response>,
                };
                Endpoint { route: &ROUTE, types: PhantomData }
            };
        )*

        /// All endpoints.
        pub static ALL: &[&Route] = &[$($name.route),*];
    };
}

endpoints! {
    /// Returns the state of the cluster, its nodes and its drives.
    GET_STATUS: GET "status", Empty => OK status::ClusterStatus, SHORT, "cairn:GetStatus";

    /// Probes the release, clock, certificates and S3 endpoint of every node.
    CHECK_NODES: GET "nodes", Empty => OK Vec<node::NodeCheck>, SHORT, "cairn:CheckNodes";
    /// Checks whether a node can be stopped without an outage.
    CAN_STOP_NODE: GET "nodes/can-stop", node::CanStopRequest => OK node::CanStop, LONG, "cairn:CheckNodeStop";
    /// Advances the removal of a dead node. Repeat the request until `removed` is true.
    REMOVE_NODE: POST "nodes/remove", node::RemoveNodeRequest => OK node::NodeRemoval, LONG, "cairn:RemoveNode";
    /// Assigns a node to a zone.
    SET_ZONE: POST "nodes/zone", node::SetZoneRequest => OK node::Node, LONG, "cairn:SetZone";
    /// Sets the zone in which the Raft leader should be.
    SET_LEADER_ZONE: POST "nodes/leader-zone", node::LeaderZone => OK node::LeaderZone, LONG, "cairn:SetZone";

    /// Returns the fingerprints of the peer secrets that each node accepts.
    GET_SECRET: GET "secret", Empty => OK secret::SecretStatus, SHORT, "cairn:GetSecretFingerprints";
    /// Rotates the peer secret, or resumes an interrupted rotation. Then ends all temporary keys and console logins.
    ROTATE_SECRET: POST "secret", secret::RotateSecretRequest => OK secret::SecretStatus, LONG, "cairn:RotateSecret";

    /// Returns the master keys of each gateway, and whether it can use Vault.
    GET_KMS: GET "kms", Empty => OK kms::KmsStatus, SHORT, "cairn:GetMasterKeys";
    /// Counts the versions and uploads that each master key protects.
    GET_KMS_USAGE: GET "kms/usage", Empty => OK Vec<kms::KeyUsage>, LONG, "cairn:GetMasterKeyUsage";
    /// Makes every gateway read its key file again and empty its cache of keys from Vault.
    RELOAD_KMS: POST "kms/reload", Empty => OK kms::KmsStatus, LONG, "cairn:ReloadMasterKeys";
    /// Checks that a rewrap can start, and returns what depends on the old master key.
    PLAN_REWRAP: GET "kms/rewrap/plan", kms::PlanRewrapRequest => OK kms::RewrapPlan, LONG, "cairn:PlanRewrap";
    /// Starts a rewrap on the node that receives the request. If the same rewrap is already running there, returns its progress.
    START_REWRAP: POST "kms/rewrap", kms::StartRewrapRequest => OK kms::Rewrap, LONG, "cairn:StartRewrap";
    /// Returns the progress of the latest rewrap on the node that receives the request.
    GET_REWRAP: GET "kms/rewrap", kms::RewrapRequest => OK kms::Rewrap, SHORT, "cairn:GetRewrap";
    /// Stops the rewraps on all nodes.
    STOP_REWRAP: POST "kms/rewrap/stop", Empty => OK kms::KmsStatus, LONG, "cairn:StopRewrap";

    /// Returns the state of the metadata backups.
    GET_BACKUPS: GET "backup", Empty => OK backup::Backups, SHORT, "cairn:GetBackup";
    /// Tests a directory or an S3 bucket, and starts backing up the metadata and the cluster secret to it.
    ENABLE_EXTERNAL_BACKUP: POST "backup/external", backup::EnableExternalRequest => OK backup::EnabledExternal, LONG, "cairn:EnableExternalBackup";
    /// Makes this cluster the owner of the external backup's location, after another copy of the cluster has used it.
    TAKE_OVER_BACKUP: POST "backup/take-over", Empty => OK backup::TakenOver, LONG, "cairn:EnableExternalBackup";
    /// Enables the backup on the cluster's own drives.
    ENABLE_DRIVE_BACKUP: POST "backup/drives", Empty => OK Empty, LONG, "cairn:EnableDriveBackup";
    /// Excludes the object data of a bucket from the external backup, or includes it.
    SET_BUCKET_BACKUP: POST "backup/bucket", backup::BucketBackupRequest => OK Empty, LONG, "cairn:EnableExternalBackup";
    /// Disables a backup.
    DISABLE_BACKUP: POST "backup/disable", backup::BackupRequest => OK Empty, LONG, "cairn:DisableBackup";
    /// Returns the size of a backup, and the points that it can restore.
    LIST_BACKUP: GET "backup/contents", backup::BackupRequest => OK backup::BackupContents, LONG, "cairn:ListBackup";
    /// Starts the verification of a backup on the node that receives the request, or joins the running one.
    START_VERIFICATION: POST "backup/verify", backup::StartVerificationRequest => ACCEPTED backup::BackupVerification, LONG, "cairn:VerifyBackup";
    /// Returns the progress or result of a verification.
    GET_VERIFICATION: GET "backup/verify", backup::VerificationRequest => OK backup::BackupVerification, SHORT, "cairn:GetBackup";

    /// Adds or replaces a drive on the node that receives the request.
    ADD_DRIVE: POST "drives", drive::AddDriveRequest => OK drive::AddedDrive, LONG, "cairn:AddDrive";
    /// Assigns a class to drives, and returns the storage profiles.
    SET_DRIVE_CLASS: POST "drives/class", drive::SetDriveClassRequest => OK profile::Profiles, LONG, "cairn:SetDriveClass";
    /// Identifies the filesystem and the physical disks of a drive.
    IDENTIFY_DRIVE: GET "identify", drive::IdentifyRequest => OK drive::DriveReports, SHORT, "cairn:GetDriveIdentity";
    /// Resets the error counts of a drive, and takes it back into service if it has failed.
    CLEAR_DRIVE: POST "drives/clear", drive::DriveRequest => OK drive::ClearedDrive, LONG, "cairn:ClearDrive";
    /// Removes a draining or lost drive that has only chunks of unreadable objects left.
    ABANDON_DRIVE: POST "drives/abandon", drive::DriveRequest => OK drain::DrainPlan, LONG, "cairn:AbandonDrive";
    /// Returns what the filesystem of each drive holds. It reads all stripe rows.
    GET_DRIVE_USAGE: GET "drives/usage", Empty => OK drive::DriveReports, LONG, "cairn:GetDriveUsage";
    /// Returns the scrub progress of every drive.
    GET_SCRUB: GET "scrub", Empty => OK drive::DriveReports, SHORT, "cairn:GetScrub";
    /// Starts a scrub pass.
    START_SCRUB: POST "scrub", drive::StartScrubRequest => OK drive::DriveReports, LONG, "cairn:StartScrub";
    /// Returns the effect of draining a drive or node, without changing anything.
    PLAN_DRAIN: GET "drain", drain::DrainRequest => OK drain::DrainPlan, LONG, "cairn:PlanDrain";
    /// Starts or cancels the drain of a drive or node.
    DRAIN: POST "drain", drain::DrainRequest => OK drain::DrainPlan, LONG, "cairn:Drain";

    /// Returns a page of the rebalance plan.
    PLAN_REBALANCE: GET "rebalance", rebalance::RebalanceRequest => OK rebalance::RebalancePlan, SHORT, "cairn:PlanRebalance";
    /// Sends a command to the repair daemon.
    CONTROL_REPAIR: POST "repair", repair::RepairCommand => OK Empty, LONG, "cairn:ControlRepair";
    /// Lists the quarantined chunks by session.
    GET_QUARANTINE: GET "quarantine", Empty => OK quarantine::Quarantine, SHORT, "cairn:GetQuarantine";
    /// Releases the chunks of a quarantine listing for garbage collection.
    PURGE_QUARANTINE: POST "quarantine/purge", quarantine::PurgeRequest => OK Empty, LONG, "cairn:PurgeQuarantine";

    /// Lists the background jobs, with their status on each node.
    LIST_JOBS: GET "jobs", Empty => OK jobs::JobList, SHORT, "cairn:ListJobs";
    /// Pauses a background job on all nodes.
    PAUSE_JOB: POST "jobs/pause", jobs::JobName => OK Empty, LONG, "cairn:ControlJobs";
    /// Resumes a background job.
    RESUME_JOB: POST "jobs/resume", jobs::JobName => OK Empty, LONG, "cairn:ControlJobs";

    /// Returns the report of the most recent disaster recovery.
    GET_RECOVERY: GET "recovery", Empty => OK recovery::Recovery, SHORT, "cairn:GetRecovery";
    /// Finishes a recovery, and releases the unknown chunks of its report for garbage collection.
    FINISH_RECOVERY: POST "recovery/finish", recovery::FinishRecoveryRequest => OK recovery::Recovery, LONG, "cairn:FinishRecovery";
    /// Returns a page of the extents that were written after the recovered point.
    LIST_SALVAGE: GET "recovery/salvage", recovery::ListSalvageRequest => OK recovery::SalvagePage, LONG, "cairn:SalvageObjects";
    /// Returns the bytes of extents from the salvage listing.
    READ_SALVAGE: GET "recovery/salvage/data", recovery::ReadSalvageRequest => OK Vec<recovery::SalvageData>, LONG, "cairn:SalvageObjects";

    /// Returns a page of buckets with their usage.
    LIST_BUCKETS: GET "buckets", bucket::ListBucketsRequest => OK bucket::BucketPage, SHORT, "cairn:ListBuckets";
    /// Changes the quotas of a bucket.
    SET_QUOTA: POST "buckets/quota", bucket::SetQuotaRequest => OK bucket::Bucket, LONG, "cairn:SetBucketQuota";
    /// Changes which new objects of a bucket are compressed.
    SET_COMPRESSION: POST "buckets/compression", bucket::SetCompressionRequest => OK bucket::Bucket, LONG, "cairn:SetBucketCompression";
    /// Returns how many buckets an account may own.
    GET_BUCKET_LIMIT: GET "buckets/limit", bucket::BucketLimitRequest => OK bucket::BucketLimit, SHORT, "cairn:GetBucketLimit";
    /// Changes how many buckets an account may own.
    SET_BUCKET_LIMIT: POST "buckets/limit", bucket::SetBucketLimitRequest => OK bucket::BucketLimit, LONG, "cairn:SetBucketLimit";

    /// Returns the host names of all websites.
    LIST_WEBSITE_HOSTS: GET "website-hosts", Empty => OK Vec<website::WebsiteHost>, SHORT, "cairn:ListBuckets";
    /// Assigns a host name to the website of a bucket.
    ADD_WEBSITE_HOST: POST "website-hosts", website::AddHostRequest => OK website::WebsiteHost, LONG, "cairn:ManageWebsiteHosts";
    /// Removes the host name of a website.
    REMOVE_WEBSITE_HOST: DELETE "website-hosts/{host}", website::HostRequest => OK website::WebsiteHost, LONG, "cairn:ManageWebsiteHosts";

    /// Returns the history settings that new buckets get.
    GET_DEFAULT_HISTORY: GET "buckets/default-history", Empty => OK history::DefaultHistory, SHORT, "cairn:GetHistory";
    /// Changes the history settings that new buckets get.
    SET_DEFAULT_HISTORY: POST "buckets/default-history", history::SettingsChange => OK history::DefaultHistory, LONG, "cairn:SetDefaultHistory";
    /// Removes the past of a key or prefix, also from snapshots. Repeat the request until `next` is null.
    PURGE_HISTORY: POST "buckets/purge-history", history::PurgeHistoryRequest => OK history::PurgedHistory, LONG, "cairn:PurgeHistory";
    /// Permanently deletes the history and the snapshots of a deleted bucket.
    RELEASE_DELETED_BUCKET: POST "buckets/release-deleted", history::DeletedBucketRequest => OK Empty, LONG, "cairn:PurgeHistory";

    /// Returns the history settings of a bucket, the space that they cost, and the readable range.
    GET_HISTORY: GET "history/settings", history::BucketRequest => OK history::BucketHistory, SHORT, "cairn:GetHistory";
    /// Changes the history, the snapshot schedule or the change feed of a bucket.
    SET_HISTORY: POST "history/settings", history::SetHistoryRequest => OK history::BucketHistory, LONG, "cairn:PutHistory";
    /// Returns the log index and the read-only alias of a moment.
    RESOLVE_MOMENT: GET "history/moment", history::MomentRequest => OK history::MomentAlias, SHORT, "cairn:ReadHistory";
    /// Lists the snapshots of a bucket, oldest first.
    LIST_SNAPSHOTS: GET "history/snapshots", history::BucketRequest => OK Vec<history::BucketSnapshot>, SHORT, "cairn:GetHistory";
    /// Creates a snapshot.
    CREATE_SNAPSHOT: POST "history/snapshots", history::CreateSnapshotRequest => CREATED history::BucketSnapshot, LONG, "cairn:CreateSnapshot";
    /// Deletes a snapshot.
    DELETE_SNAPSHOT: POST "history/snapshots/remove", history::SnapshotRequest => OK Empty, LONG, "cairn:DeleteSnapshot";
    /// Returns up to 100 times at which keys changed.
    GET_BUCKET_ACTIVITY: GET "history/activity", history::ActivityRequest => OK history::BucketActivity, SHORT, "cairn:ReadHistory";
    /// Returns a page of the keys that differ between two moments.
    DIFF_BUCKET: GET "history/diff", history::DiffRequest => OK history::DiffPage, SHORT, "cairn:ReadHistory";
    /// Returns a page of the deleted objects that history can restore.
    LIST_DELETED_OBJECTS: GET "history/deleted-objects", history::DeletedObjectsRequest => OK history::DeletedObjectPage, SHORT, "cairn:ReadHistory";
    /// Returns a page of the plan of a rewind, without changing anything.
    PLAN_REWIND: GET "history/rewind", history::PlanRewindRequest => OK history::RewindPlan, SHORT, "cairn:ReadHistory";
    /// Takes a snapshot, and starts returning a bucket or prefix to an earlier moment.
    START_REWIND: POST "history/rewind", history::StartRewindRequest => ACCEPTED history::HistoryJob, LONG, "cairn:RewindBucket";
    /// Returns a page of the plan for restoring deleted objects, without changing anything.
    PLAN_RESTORE: GET "history/restore", history::RestoreObjectsRequest => OK history::RestorePlan, SHORT, "cairn:ReadHistory";
    /// Restores a page of deleted objects from history or from versions. It also requires `cairn:ReadHistory`.
    RESTORE_OBJECTS: POST "history/restore", history::RestoreObjectsRequest => OK history::RestoredObjects, LONG, "cairn:RewindBucket";
    /// Creates a bucket, and starts filling it with the versions that another had at a moment.
    FORK_BUCKET: POST "history/fork", history::ForkRequest => ACCEPTED history::HistoryJob, LONG, "cairn:ForkBucket";
    /// Returns the running or the most recent rewind or fork of a bucket.
    GET_HISTORY_JOB: GET "history/job", history::JobRequest => OK history::HistoryJob, SHORT, "cairn:GetHistory";
    /// Cancels a rewind. Cancelling a fork requires `cairn:ForkBucket` instead.
    CANCEL_HISTORY_JOB: POST "history/job/cancel", history::BucketRequest => OK history::HistoryJob, LONG, "cairn:RewindBucket";
    /// Returns a page of the deleted buckets whose history still exists.
    LIST_DELETED_BUCKETS: GET "history/deleted", history::ListDeletedRequest => OK history::DeletedBucketPage, SHORT, "cairn:GetHistory";
    /// Brings a deleted bucket back, empty and private.
    UNDELETE_BUCKET: POST "history/undelete", history::UndeleteRequest => OK history::BucketHistory, LONG, "cairn:UndeleteBucket";

    /// Reports the role of this site and the lag of the standby.
    GET_STANDBY: GET "standby", Empty => OK standby::StandbyStatus, SHORT, "cairn:GetStandby";
    /// Creates the token with which another site becomes the standby. It gives access to all data, so it also needs a root key.
    ALLOW_STANDBY: POST "standby/allow", standby::AllowRequest => OK standby::PairingResult, SHORT, "cairn:ManageStandby";
    /// Makes an empty or fenced site the standby. Needs a root key.
    FOLLOW_PRIMARY: POST "standby/follow", standby::FollowRequest => OK standby::PairingResult, LONG, "cairn:ManageStandby";
    /// Makes this site the primary.
    PROMOTE_STANDBY: POST "standby/promote", standby::PromoteRequest => OK standby::StandbyStatus, LONG, "cairn:ManageStandby";
    /// Changes the address of the other site, the site key, or how long a standby keeps overwritten and deleted data. Needs the site key.
    SET_STANDBY: POST "standby/settings", standby::StandbySettings => OK standby::StandbyStatus, SHORT, "cairn:ManageStandby";
    /// Ends the pairing at the primary, which then no longer serves the other site or acts on its requests.
    REMOVE_STANDBY: POST "standby/remove", standby::RemoveStandbyRequest => OK standby::StandbyStatus, SHORT, "cairn:ManageStandby";

    /// Lists the alerts, without their URLs, and the thresholds of the protections.
    LIST_ALERTS: GET "alerts", Empty => OK alert::Alerts, SHORT, "cairn:ListAlerts";
    /// Sends a test message to a URL, and then adds an alert for it.
    ADD_ALERT: POST "alerts", alert::AddAlertRequest => OK alert::Alert, LONG, "cairn:ManageAlerts";
    /// Sends a test message for each alert, from the node that receives the request.
    TEST_ALERTS: POST "alerts/test", Empty => OK alert::Alerts, LONG, "cairn:TestAlerts";
    /// Removes an alert.
    REMOVE_ALERT: POST "alerts/remove", alert::AlertRequest => OK Empty, LONG, "cairn:ManageAlerts";
    /// Sets the threshold beyond which a protection, such as the backup or the scrub, counts as lapsed.
    SET_THRESHOLD: POST "alerts/threshold", alert::ThresholdRequest => OK Empty, LONG, "cairn:ManageAlerts";
    /// Lists the targets, without their credentials.
    LIST_TARGETS: GET "targets", Empty => OK Vec<target::Target>, SHORT, "cairn:ListTargets";
    /// Tests the connection to a target with the given credentials, and then adds or replaces the target.
    PUT_TARGET: POST "targets", target::PutTargetRequest => OK target::Target, LONG, "cairn:PutTarget";
    /// Connects to a target from the node that receives the request.
    TEST_TARGET: POST "targets/test", target::TargetRequest => OK target::Target, LONG, "cairn:TestTarget";
    /// Removes a target that is not in use.
    REMOVE_TARGET: POST "targets/remove", target::RemoveTargetRequest => OK Empty, LONG, "cairn:RemoveTarget";
    /// Returns a page of consumers, with their lag, progress and last error.
    LIST_CONSUMERS: GET "consumers", consumer::ListConsumersRequest => OK consumer::ConsumerPage, SHORT, "cairn:ListConsumers";
    /// Returns the failure list of a consumer.
    LIST_FAILURES: GET "consumers/failures", consumer::ConsumerRequest => OK Vec<consumer::DeliveryFailure>, SHORT, "cairn:ListFailures";
    /// Empties the failure list of a consumer, and acknowledges its gaps.
    CLEAR_FAILURES: POST "consumers/failures/clear", consumer::ConsumerRequest => OK consumer::Consumer, LONG, "cairn:ClearFailures";
    /// Replicates the keys in the failure list again.
    RETRY_FAILURES: POST "consumers/failures/retry", consumer::ConsumerRequest => ACCEPTED consumer::Consumer, LONG, "cairn:RetryFailures";
    /// Starts comparing a bucket with its replica.
    VERIFY_REPLICA: POST "consumers/verify", consumer::VerifyReplicaRequest => ACCEPTED consumer::Consumer, LONG, "cairn:VerifyReplica";

    /// Lists the buckets of a migration's source.
    LIST_SOURCE_BUCKETS: POST "migrations/sources", target::TargetRequest => OK Vec<String>, LONG, "cairn:ReadMigrationSource";
    /// Reads the configuration of a source bucket, and counts its objects.
    PLAN_MIGRATION: POST "migrations/plan", migration::PlanMigrationRequest => OK migration::MigrationPlan, LONG, "cairn:ReadMigrationSource";
    /// Starts copying a bucket from another S3 server.
    START_MIGRATION: POST "migrations", migration::StartMigrationRequest => ACCEPTED migration::Migration, LONG, "cairn:StartMigration";
    /// Lists the latest migration of each bucket, with its progress and last error.
    LIST_MIGRATIONS: GET "migrations", Empty => OK Vec<migration::Migration>, SHORT, "cairn:ListMigrations";
    /// Returns the keys of a migration that failed or differ.
    MIGRATION_REPORT: GET "migrations/report", migration::MigrationRequest => OK migration::MigrationReport, SHORT, "cairn:ListMigrations";
    /// Verifies, repairs, finishes or cancels a migration.
    CONTROL_MIGRATION: POST "migrations/control", migration::ControlMigrationRequest => ACCEPTED migration::Migration, LONG, "cairn:ControlMigration";
    /// Starts or stops deleting the source files of keys that were copied and compared.
    PRUNE_SOURCE: POST "migrations/prune", migration::PruneRequest => ACCEPTED migration::Migration, LONG, "cairn:PruneMigrationSource";

    /// Returns a page of the users, roles, accounts and buckets that have a limit.
    LIST_LIMITS: GET "limits", limit::ListLimitsRequest => OK limit::LimitsPage, SHORT, "cairn:ListLimits";
    /// Returns the rate limits, quotas and usage of a user, role, account or bucket.
    GET_LIMITS: GET "limits/show", limit::LimitsRequest => OK limit::Limits, SHORT, "cairn:GetLimits";
    /// Changes the rate limits and quotas of a user, role, account or bucket.
    SET_LIMITS: POST "limits", limit::SetLimitsRequest => OK limit::Limits, LONG, "cairn:SetLimits";

    /// Lists the storage profiles.
    LIST_PROFILES: GET "profiles", Empty => OK profile::Profiles, SHORT, "cairn:ListProfiles";
    /// Adds a storage profile or changes its geometry and drives.
    PUT_PROFILE: POST "profiles", profile::PutProfileRequest => OK profile::Profiles, LONG, "cairn:PutProfile";
    /// Allows or forbids the transitions of a bucket to remote storage classes.
    ALLOW_REMOTE: POST "profiles/remote/bucket", profile::AllowRemoteRequest => OK Empty, LONG, "cairn:PutProfile";
    /// Adds a storage class for lifecycle transitions, whose data is only at the location of the external backup.
    ADD_REMOTE_CLASS: POST "profiles/remote", profile::RemoteClassRequest => OK profile::Profiles, LONG, "cairn:PutProfile";
    /// Returns the cost of re-encoding a bucket, without changing anything.
    PLAN_PROFILE: GET "profiles/plan", profile::ProfilePlanRequest => OK profile::ProfilePlan, SHORT, "cairn:PlanProfile";
    /// Returns the effect of a new geometry for STANDARD, without changing anything.
    PLAN_STANDARD: GET "profiles/standard-plan", profile::StandardPlanRequest => OK profile::StandardPlan, LONG, "cairn:PlanProfile";
    /// Assigns a storage class to a bucket and starts re-encoding its objects.
    APPLY_PROFILE: POST "profiles/bucket", profile::ApplyProfileRequest => OK profile::ProfilePlan, LONG, "cairn:ApplyProfile";

    /// Returns the locations of the chunks of an object or extent.
    GET_PLACEMENT: GET "placement", placement::PlacementRequest => OK placement::Placement, SHORT, "cairn:GetPlacement";
    /// Returns a page of unreadable object versions.
    LIST_UNREADABLE: GET "unreadable", unreadable::UnreadableRequest => OK unreadable::UnreadablePage, SHORT, "cairn:ListUnreadable";
    /// Returns a page of the operation log or of the audit trail.
    READ_LOG: GET "log", log::LogRequest => OK log::LogPage, SHORT, "cairn:ReadLog";
    /// Returns the requests that all nodes have served since a cursor, and waits up to two seconds for one.
    GET_TRACE: GET "trace", trace::TraceRequest => OK trace::TracePage, SHORT, "cairn:GetTrace";
    /// Counts requests for two seconds, and lists the running ones. Callers without permission for this action see only their own requests.
    GET_CLIENTS: GET "usage/clients", clients::ClientsRequest => OK clients::Clients, SHORT, "cairn:GetTrace";
    /// Returns a page of a scan of the used space in the buckets whose history the caller may list. Without permission for this action, the names of other users are hidden.
    GET_SPACE: GET "usage/space", space::SpaceRequest => OK space::SpacePage, SHORT, "cairn:GetSpace";
    /// Returns the settings, drives, recent log lines and metrics of one node, without secrets and object names.
    GET_REPORT: GET "report", report::ReportRequest => OK report::ReportFiles, SHORT, "cairn:GetReport";
    /// Returns the S3 traffic of all nodes over a range of time, and the space of their drives.
    GET_METRICS_HISTORY: GET "metrics/history", metrics::HistoryRequest => OK metrics::MetricsHistory, SHORT, "cairn:GetMetricsHistory";
    /// Returns the progress or result of an audit.
    GET_AUDIT: GET "audit", audit::AuditRequest => OK audit::Audit, SHORT, "cairn:GetAudit";
    /// Starts an audit, or joins the running one.
    START_AUDIT: POST "audit", audit::StartAuditRequest => ACCEPTED audit::Audit, LONG, "cairn:StartAudit";

    /// Returns this node's view of the Raft group.
    GET_RAFT: GET "raft", Empty => OK raft::RaftStatus, SHORT, "cairn:GetRaft";
    /// Changes the voters or the leader.
    CHANGE_RAFT: POST "raft", raft::RaftCommand => OK raft::RaftStatus, LONG, "cairn:ChangeRaft";
    /// Confirms that the nodes' clocks are right, and corrects the time in the operation log.
    CONFIRM_CLOCK: POST "clock", clock::ConfirmClockRequest => OK clock::ClockPlan, LONG, "cairn:ChangeRaft";
    /// Raises the state machine version, which enables the features of a new release and rules out a rollback.
    FINALIZE_UPGRADE: POST "upgrade", upgrade::FinalizeUpgradeRequest => OK upgrade::UpgradeStatus, LONG, "cairn:FinalizeUpgrade";

    /// Returns a page of users, groups, roles or policies.
    LIST_IDENTITIES: GET "identities", identity::ListRequest => OK identity::IdentityPage, SHORT, IDENTITY;
    /// Returns a user, group, role or policy.
    GET_IDENTITY: GET "identities/show", identity::IdentityRequest => OK identity::Identity, SHORT, IDENTITY;
    /// Creates a user, group, role or policy.
    CREATE_IDENTITY: POST "identities", identity::CreateRequest => CREATED identity::Changed, LONG, IDENTITY;
    /// Changes a user, group, role or policy.
    CHANGE_IDENTITY: POST "identities/change", identity::ChangeRequest => OK identity::Changed, LONG, IDENTITY;
    /// Deletes a user, group, role or policy, with its keys and inline policies.
    REMOVE_IDENTITY: POST "identities/remove", identity::IdentityRequest => OK Empty, LONG, IDENTITY;
    /// Evaluates a hypothetical request, without changing anything.
    CHECK_ACCESS: POST "identities/check", identity::CheckRequest => OK identity::Decision, SHORT, IDENTITY;
    /// Returns a page of access keys.
    LIST_ACCESS_KEYS: GET "keys", identity::ListKeysRequest => OK identity::KeyPage, SHORT, IDENTITY;
    /// Creates a root key of an account.
    ADD_ROOT_KEY: POST "keys/root", identity::AddRootKeyRequest => CREATED identity::RootKey, LONG, IDENTITY;
    /// Enables, disables or removes an access key, and returns it as it was before.
    CHANGE_ACCESS_KEY: POST "keys/change", identity::ChangeKeyRequest => OK identity::Key, LONG, IDENTITY;
    /// Tells whether an access key has a given secret key, without changing anything.
    COMPARE_ACCESS_KEY: POST "keys/compare", identity::ImportedKey => OK identity::KeyComparison, SHORT, IDENTITY;
    /// Returns a page of accounts.
    LIST_ACCOUNTS: GET "accounts", identity::ListAccountsRequest => OK identity::IdentityPage, SHORT, "cairn:ListAccounts";
    /// Creates an account with a root key.
    CREATE_ACCOUNT: POST "accounts", identity::AccountRequest => CREATED identity::RootKey, LONG, "cairn:CreateAccount";
    /// Returns an account.
    GET_ACCOUNT: GET "accounts/{name}", identity::AccountRequest => OK identity::Identity, SHORT, "cairn:GetAccount";
    /// Deletes an account that has no buckets and no identities.
    DELETE_ACCOUNT: DELETE "accounts/{name}", identity::AccountRequest => NO_CONTENT Empty, LONG, "cairn:DeleteAccount";

    /// Returns a page of identity providers.
    LIST_PROVIDERS: GET "sso/providers", sso::ListProvidersRequest => OK sso::ProviderPage, SHORT, IDENTITY;
    /// Returns the settings of an identity provider, without its secret.
    GET_PROVIDER: GET "sso/provider", sso::ProviderRequest => OK sso::IdentityProvider, SHORT, IDENTITY;
    /// Fetches the signing keys of an OpenID Connect provider, and then adds or replaces the provider.
    PUT_OIDC_PROVIDER: POST "sso/oidc", sso::PutOidcRequest => OK sso::IdentityProvider, LONG, "cairn:ManageSso";
    /// Connects to the LDAP directory, and then adds or replaces it.
    PUT_LDAP_PROVIDER: POST "sso/ldap", sso::PutLdapRequest => OK sso::IdentityProvider, LONG, "cairn:ManageSso";
    /// Removes an identity provider, which ends its sessions.
    REMOVE_PROVIDER: POST "sso/remove", sso::ProviderRequest => OK Empty, LONG, IDENTITY;
    /// Ends all sessions of an identity provider.
    REVOKE_PROVIDER_SESSIONS: POST "sso/revoke", sso::ProviderRequest => OK Empty, LONG, IDENTITY;

    /// Returns a one-time link that logs in to the web console as the caller.
    CREATE_LOGIN_LINK: POST "console/link", Empty => OK console::LoginLink, SHORT, IDENTITY;

    /// Returns the OpenAPI document of this API.
    GET_OPENAPI: GET "openapi.json", Empty => OK serde_json::Value, SHORT, "cairn:GetOpenApi";
}
