//! The control service: all RPCs between nodes other than chunks, Raft and gossip.

use std::sync::{Arc, OnceLock};

use cairn_cluster::service::{Declined, Failure, Reply, Request};
use cairn_cluster::{Method, Service};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::peers::leave::Leaving;
use crate::peers::node_info::Introducing;
use crate::peers::registration::Enlisting;
use crate::peers::secret_manager::Doorkeeper;

/// Registers a node and assigns its Raft member id.
pub const ENLIST: Method = Method(1);

/// Returns the cluster status, from the repair coordinator.
pub const STATUS: Method = Method(2);

/// Lists unreadable objects, from the repair coordinator.
pub const UNREADABLE: Method = Method(6);

/// Runs a drive operation on the node that owns the drive.
pub const ON_SITE: Method = Method(7);

/// Returns a node's version, clock and known peers.
pub const INTRODUCE: Method = Method(9);

/// Announces the sender's shutdown.
pub const LEAVE: Method = Method(10);

/// Returns the latency of a node's clients to the repair coordinator.
pub const WAITS: Method = Method(11);

/// Reads or changes a node's peer secrets.
pub const PASS: Method = Method(12);

/// Reports damaged chunks to the repair coordinator.
pub const DAMAGED: Method = Method(13);

/// A service that starts after the listener. Until then its requests are declined as not ready.
#[derive(Default)]
pub struct DeferredService(OnceLock<Arc<dyn Service>>);

impl DeferredService {
    /// Starts serving. Panics if called twice.
    pub fn set(&self, service: Arc<dyn Service>) {
        assert!(self.0.set(service).is_ok(), "the service is already set");
    }

    fn get(&self) -> Result<&dyn Service, Declined> {
        self.0.get().map(Arc::as_ref).ok_or(Declined::NotReady)
    }
}

impl core::fmt::Debug for DeferredService {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("DeferredService(..)")
    }
}

/// Dispatches each method to its handler.
#[derive(Debug)]
pub struct Control {
    pub enlisting: Arc<Enlisting>,
    /// Serves the requests that the admin API forwards between nodes.
    pub admin: Arc<DeferredService>,
    /// Serves the requests of repair.
    pub repair: Arc<DeferredService>,
    pub introducing: Arc<Introducing>,
    pub leaving: Arc<Leaving>,
    pub doorkeeper: Arc<Doorkeeper>,
}

impl Service for Control {
    fn answer(&self, request: Request) -> BoxFuture<'_, Result<Reply, Failure>> {
        async move {
            match request.method {
                ENLIST => self.enlisting.answer(request).await,
                STATUS | ON_SITE | UNREADABLE => self.admin.get()?.answer(request).await,
                INTRODUCE => self.introducing.answer(),
                WAITS | DAMAGED => self.repair.get()?.answer(request).await,
                PASS => self.doorkeeper.answer(&request.head).await,
                LEAVE => self.leaving.answer(&request),
                _ => Err(Declined::NoMethod.into()),
            }
        }
        .boxed()
    }
}
