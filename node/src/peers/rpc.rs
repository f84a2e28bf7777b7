//! What nodes ask of each other beside chunks, Raft and gossip: one service, each method with a file of its own.

use std::sync::Arc;

use cairn_cluster::service::{Declined, Failure, Reply, Request};
use cairn_cluster::{Method, Service};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::admin::drive;
use crate::admin::status::forwarding::Telling;
use crate::admin::unreadable;
use crate::control::secret_manager::Doorkeeper;
use crate::peers::damage_report;
use crate::peers::latency_report;
use crate::peers::leave::Leaving;
use crate::peers::node_info::Introducing;
use crate::peers::registration::Enlisting;

/// Which part a node has in the log.
pub const ENLIST: Method = Method(1);

/// How safe the data is, asked of the node that knows.
pub const STATUS: Method = Method(2);

/// What cannot be read, asked of the node that knows.
pub const UNREADABLE: Method = Method(6);

/// What only a node can do or say that has a drive.
pub const ON_SITE: Method = Method(7);

/// Who is there, and what its calendar says.
pub const INTRODUCE: Method = Method(9);

/// The asking node stops: nobody is to wait for it.
pub const LEAVE: Method = Method(10);

/// How long clients wait, asked by the node that repairs.
pub const WAITS: Method = Method(11);

/// Which secrets a node accepts.
pub const PASS: Method = Method(12);

/// What was found damaged, told to the node that repairs.
pub const DAMAGED: Method = Method(13);

/// The service.
#[derive(Debug)]
pub struct Control {
    /// Nodes that ask for their part.
    pub enlisting: Arc<Enlisting>,
    /// Nodes that ask how safe the data is.
    pub telling: Arc<Telling>,
    /// Whoever asks who is there.
    pub introducing: Arc<Introducing>,
    /// Nodes that stop.
    pub leaving: Arc<Leaving>,
    /// Who is let in.
    pub doorkeeper: Arc<Doorkeeper>,
}

impl Service for Control {
    fn answer(&self, request: Request) -> BoxFuture<'_, Result<Reply, Failure>> {
        async move {
            match request.method {
                ENLIST => self.enlisting.answer(request).await,
                STATUS => self.telling.answer().await,
                INTRODUCE => self.introducing.answer(),
                WAITS => latency_report::answer(&self.telling),
                DAMAGED => damage_report::answer(&self.telling, &request.head),
                PASS => self.doorkeeper.answer(&request.head).await,
                LEAVE => self.leaving.answer(&request),
                ON_SITE => drive::answer(&self.telling, &request.head).await,
                UNREADABLE => unreadable::answer(&self.telling, &request.head).await,
                _ => Err(Declined::NoMethod.into()),
            }
        }
        .boxed()
    }
}
