//! The server side of the admin API. The gateway has authenticated the caller and checked the endpoint's `cairn:`
//! action before any handler runs, except for the handlers of identities and of history, which authorize their callers.
//!
//! The types and the table of endpoints are in `cairn_admin_api`. `router` connects each endpoint to its handler, and [`Admin`] serves
//! the requests that other nodes forward. `minio` translates MinIO's admin API. Every other module holds the handlers of one noun.
//!
//! A handler parses, authorizes, calls and converts the result. Whether a change is safe is decided in `backup`, `kms`, `maintenance`
//! and `status` of this crate, or in the crate that owns the subject. Where nothing needs converting, the router calls those directly.

mod alert;
mod audit;
mod backup;
mod bucket;
mod clients;
mod clock;
mod console;
mod consumer;
mod drive;
mod history;
mod identity;
mod inspect;
mod jobs;
mod limit;
mod log;
mod metrics;
mod migration;
mod minio;
mod node;
mod placement;
mod profile;
mod quarantine;
mod raft;
mod rebalance;
mod recovery;
mod repair;
mod report;
mod router;
mod space;
mod sso;
mod standby;
pub mod storage_only;
mod target;
mod trace;
mod unreadable;
mod upgrade;
mod user_names;
mod website;

use std::sync::Arc;

use bytes::Bytes;
use cairn_cluster::Service;
use cairn_cluster::service::{Reply, Request, ServiceError};
use cairn_core::Entropy;
use cairn_events::Targets;
use cairn_gateway::host::Hosts;
use cairn_gateway::{AdminApi, AdminPermission, ConsoleAddress, MINIO_ADMIN_PREFIX};
use cairn_identity::Directory;
use cairn_objects::MasterKeys;
use cairn_objects::encryption::KeyManager;
use cairn_standby::{Standby, StandbyError, protocol};
use futures::future::BoxFuture;

use self::minio::MinioApi;
pub use self::minio::minio_routes;
use self::trace::Tracer;
use crate::alerts::Monitor;
use crate::backup::{BackupAccess, external};
use crate::drives::replacement::DriveAdder;
use crate::kms::Kms;
use crate::metrics_history::History;
use crate::peers::forward;
use crate::peers::rpc::{
    ADD_DRIVE, ALERT_STATE, BACKUP_LABEL, CLIENTS, CONFIRM_CLOCK, JOBS, MASTER_KEYS, METRICS_HISTORY, REPAIR_REPORT,
    TRACE, UNREADABLE,
};
use crate::status::nodes::NodeDirectory;
use crate::status::{StatusService, quorum};

/// The components from which the handlers' dependencies are built.
#[derive(Debug)]
pub struct AdminDeps {
    /// The metadata client of this service uses the gateway's session.
    pub status: Arc<StatusService>,
    pub directory: Arc<Directory>,
    /// Adds drives; `None` if this node has no storage role.
    pub drive_adder: Option<Arc<DriveAdder>>,
    pub entropy: Arc<dyn Entropy>,
    pub master_keys: MasterKeys,
    pub backups: Arc<BackupAccess>,
    pub monitor: Arc<Monitor>,
    pub targets: Arc<Targets>,
    pub standby: Arc<Standby>,
    /// `None` if this node serves no console.
    pub console: Option<ConsoleAddress>,
    pub hosts: Hosts,
}

impl AdminDeps {
    fn node_directory(&self) -> NodeDirectory {
        let StatusService { client, node, cluster_view, .. } = &*self.status;
        NodeDirectory { client: client.clone(), raft: node.clone(), cluster: cluster_view.clone() }
    }
}

#[derive(Debug)]
pub struct Admin {
    router: router::Router,
    minio: MinioApi,
    status: Arc<StatusService>,
    pub monitor: Arc<Monitor>,
    pub standby: Arc<Standby>,
    tracer: Arc<Tracer>,
    kms: Arc<Kms>,
    history: Arc<History>,
    backups: Arc<BackupAccess>,
    drive_adder: Option<Arc<DriveAdder>>,
}

impl Admin {
    pub fn new(deps: AdminDeps) -> Self {
        let status = deps.status.clone();
        let keys = KeyManager::new(deps.master_keys.clone(), deps.entropy.clone());
        let kms = Arc::new(Kms::new(keys, deps.node_directory(), status.clock.clone(), status.jobs.clone()));
        let tracer = Arc::new(Tracer::new(&deps));
        let history = Arc::new(History::new(status.local_drives.clone(), status.clock.clone()));
        let router = router::build(&deps, &kms, &tracer, &history);
        let (minio, drive_adder) = (MinioApi::new(&deps), deps.drive_adder.clone());
        Self {
            router,
            minio,
            drive_adder,
            kms,
            tracer,
            status,
            history,
            backups: deps.backups,
            monitor: deps.monitor,
            standby: deps.standby,
        }
    }

    pub fn tracer(&self) -> &Tracer {
        &self.tracer
    }

    /// It uses real files, so only the main loop of a process may call it.
    pub async fn inspect(&self, config: &crate::config::node::NodeConfig) -> std::convert::Infallible {
        inspect::run(&self.status, &self.kms, config).await
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn status(&self) -> &Arc<StatusService> {
        &self.status
    }
}

#[async_trait::async_trait]
impl AdminApi for Admin {
    fn permission(&self, method: &http::Method, path: &str) -> AdminPermission {
        minio::permission(method, path).unwrap_or_else(|| router::permission(method, path))
    }

    async fn call(&self, request: http::Request<Bytes>) -> http::Response<Bytes> {
        if let Some(caller) =
            request.extensions().get().filter(|_| router::may_change(request.method(), request.uri().path()))
            && let Err(error) = standby::check_role(&self.status.client.read_stale(), caller)
        {
            return router::error_response(&error.0);
        }
        if request.uri().path().starts_with(MINIO_ADMIN_PREFIX) {
            return self.minio.call(request).await;
        }
        self.router.call(request).await
    }

    fn admits_site(&self, head: &http::request::Parts) -> Option<bool> {
        let is_match = head.uri.path() == protocol::PATH && head.headers.contains_key(protocol::PASS_HEADER);
        is_match.then(|| self.standby.admits(&head.headers))
    }

    fn is_superseded(&self) -> bool {
        self.standby.is_superseded()
    }

    async fn call_from_site(&self, message: Bytes) -> Result<Bytes, http::StatusCode> {
        self.standby.serve(message).await.map_err(|error| {
            tracing::debug!(%error, "cannot respond to the other site");
            match error {
                StandbyError::Refused(_) => http::StatusCode::FORBIDDEN,
                StandbyError::Unavailable(_) => http::StatusCode::SERVICE_UNAVAILABLE,
            }
        })
    }

    fn refuse_minio(&self, method: &http::Method, path: &str) -> Option<http::Response<Bytes>> {
        minio::refuse(method, path)
    }

    async fn report_without_quorum(&self) -> Option<Bytes> {
        quorum::report_if_lost(&self.status).await.map(quorum::report_body)
    }
}

impl Service for Admin {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        Box::pin(async move {
            match request.method {
                REPAIR_REPORT => forward::reply(&self.status.local_report().await),
                MASTER_KEYS => forward::reply(&self.kms.execute(forward::decode(&request.head)?).await),
                UNREADABLE => forward::reply(&unreadable::scan(&self.status, forward::decode(&request.head)?).await),
                CONFIRM_CLOCK => {
                    forward::reply(&clock::confirm_locally(&self.status.node, forward::decode(&request.head)?).await)
                }
                ALERT_STATE => forward::reply(&Ok(self.monitor.deliveries())),
                JOBS => forward::reply(&Ok(self.status.jobs.statuses())),
                CLIENTS => {
                    forward::reply(&clients::sample_locally(&self.tracer, &forward::decode(&request.head)?).await)
                }
                TRACE => forward::reply(&self.tracer.read_local(&forward::decode(&request.head)?)),
                METRICS_HISTORY => {
                    forward::reply(&metrics::read_local(&self.history, forward::decode(&request.head)?).await)
                }
                BACKUP_LABEL => {
                    forward::reply(&external::describe_label(&self.backups, forward::decode(&request.head)?).await)
                }
                ADD_DRIVE => forward::reply(
                    &drive::add_locally(self.drive_adder.as_deref(), forward::decode(&request.head)?).await,
                ),
                _ => drive::serve(&self.status.local_drives, request).await,
            }
        })
    }
}
