//! The table of endpoints. The client, the router and the OpenAPI document are all derived from it.

use core::marker::PhantomData;
use std::time::Duration;

use http::{Method, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::api::{
    Empty, audit, bucket, drain, drive, log, node, placement, profile, quarantine, raft, rebalance, repair, secret,
    status, unreadable, user,
};

/// The common prefix of all paths.
pub const PREFIX: &str = "/.cairn/v1/";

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
    /// The HTTP method.
    pub method: Method,
    /// The path below [`PREFIX`]. It may end with one `{parameter}`.
    pub path: &'static str,
    /// The status of a successful response.
    pub status: StatusCode,
    /// How long a client waits for the response.
    pub timeout: Duration,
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
    /// Where the fields of a request are sent.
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
    ($(#[doc = $summary:literal] $name:ident: $method:ident $path:literal, $request:ty => $status:ident $response:ty, $timeout:ident;)*) => {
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
    GET_STATUS: GET "status", Empty => OK status::ClusterStatus, SHORT;

    /// Probes the release, clock, certificates and S3 endpoint of every node.
    CHECK_NODES: GET "nodes", Empty => OK Vec<node::NodeCheck>, SHORT;
    /// Checks whether a node can be stopped without an outage.
    CAN_STOP_NODE: GET "nodes/can-stop", node::CanStopRequest => OK node::CanStop, LONG;
    /// Advances the removal of a dead node. Repeat the request until `removed` is true.
    REMOVE_NODE: POST "nodes/remove", node::RemoveNodeRequest => OK node::NodeRemoval, LONG;
    /// Assigns a node to a zone.
    SET_ZONE: POST "nodes/zone", node::SetZoneRequest => OK node::Node, LONG;

    /// Returns the fingerprints of the peer secrets that each node accepts.
    GET_SECRET: GET "secret", Empty => OK secret::SecretStatus, SHORT;
    /// Rotates the peer secret, or resumes an interrupted rotation.
    ROTATE_SECRET: POST "secret", secret::RotateSecretRequest => OK secret::SecretStatus, LONG;

    /// Adds or replaces a drive on the node that receives the request.
    ADD_DRIVE: POST "drives", drive::AddDriveRequest => OK drive::AddedDrive, LONG;
    /// Identifies the filesystem and the physical disks of a drive.
    IDENTIFY_DRIVE: GET "identify", drive::IdentifyRequest => OK drive::DriveReports, SHORT;
    /// Returns the scrub progress of every drive.
    GET_SCRUB: GET "scrub", Empty => OK drive::DriveReports, SHORT;
    /// Starts a scrub pass.
    START_SCRUB: POST "scrub", drive::StartScrubRequest => OK drive::DriveReports, LONG;
    /// Returns the effect of draining a drive or node, without changing anything.
    PLAN_DRAIN: GET "drain", drain::DrainRequest => OK drain::DrainPlan, LONG;
    /// Starts or cancels the drain of a drive or node.
    DRAIN: POST "drain", drain::DrainRequest => OK drain::DrainPlan, LONG;

    /// Returns a page of the rebalance plan.
    PLAN_REBALANCE: GET "rebalance", rebalance::RebalanceRequest => OK rebalance::RebalancePlan, SHORT;
    /// Sends a command to the repair daemon.
    CONTROL_REPAIR: POST "repair", repair::RepairCommand => OK Empty, LONG;
    /// Lists the quarantined chunks by session.
    GET_QUARANTINE: GET "quarantine", Empty => OK quarantine::Quarantine, SHORT;
    /// Releases the chunks of a quarantine listing for garbage collection.
    PURGE_QUARANTINE: POST "quarantine/purge", quarantine::PurgeRequest => OK Empty, LONG;

    /// Returns a page of buckets with their usage.
    LIST_BUCKETS: GET "buckets", bucket::ListBucketsRequest => OK bucket::BucketPage, SHORT;
    /// Changes the quotas of a bucket.
    SET_QUOTA: POST "buckets/quota", bucket::SetQuotaRequest => OK bucket::Bucket, LONG;
    /// Returns how many buckets a user may own.
    GET_BUCKET_LIMIT: GET "buckets/limit", bucket::BucketLimitRequest => OK bucket::BucketLimit, SHORT;
    /// Changes how many buckets a user may own.
    SET_BUCKET_LIMIT: POST "buckets/limit", bucket::SetBucketLimitRequest => OK bucket::BucketLimit, LONG;

    /// Lists the storage profiles.
    LIST_PROFILES: GET "profiles", Empty => OK profile::Profiles, SHORT;
    /// Adds a storage profile or changes its geometry.
    PUT_PROFILE: POST "profiles", profile::PutProfileRequest => OK profile::Profiles, LONG;
    /// Returns the cost of re-encoding a bucket, without changing anything.
    PLAN_PROFILE: GET "profiles/plan", profile::ProfilePlanRequest => OK profile::ProfilePlan, SHORT;
    /// Assigns a storage class to a bucket and starts re-encoding its objects.
    APPLY_PROFILE: POST "profiles/bucket", profile::ApplyProfileRequest => OK profile::ProfilePlan, LONG;

    /// Returns the locations of the chunks of an object or extent.
    GET_PLACEMENT: GET "placement", placement::PlacementRequest => OK placement::Placement, SHORT;
    /// Returns a page of unreadable object versions.
    LIST_UNREADABLE: GET "unreadable", unreadable::UnreadableRequest => OK unreadable::UnreadablePage, SHORT;
    /// Returns a page of the operation log.
    READ_LOG: GET "log", log::LogRequest => OK log::LogPage, SHORT;
    /// Returns the progress or result of an audit.
    GET_AUDIT: GET "audit", audit::AuditRequest => OK audit::Audit, SHORT;
    /// Starts an audit, or joins the running one.
    START_AUDIT: POST "audit", audit::StartAuditRequest => ACCEPTED audit::Audit, LONG;

    /// Returns this node's view of the Raft group.
    GET_RAFT: GET "raft", Empty => OK raft::RaftStatus, SHORT;
    /// Changes the voters or the leader.
    CHANGE_RAFT: POST "raft", raft::RaftCommand => OK raft::RaftStatus, LONG;

    /// Returns a page of users.
    LIST_USERS: GET "users", user::ListUsersRequest => OK user::UserPage, SHORT;
    /// Creates a user.
    CREATE_USER: POST "users", Empty => CREATED user::UserCredentials, LONG;
    /// Replaces the secret key of a user.
    REISSUE_USER: POST "users/{access_key}", user::UserRequest => CREATED user::UserCredentials, LONG;
    /// Deletes a user, or a root key that cannot be decrypted. Its buckets and objects remain.
    DELETE_USER: DELETE "users/{access_key}", user::UserRequest => NO_CONTENT Empty, LONG;

    /// Returns the OpenAPI document of this API.
    GET_OPENAPI: GET "openapi.json", Empty => OK serde_json::Value, SHORT;
}
