//! How long clients of a node wait, told to the node that repairs: it gives way to all of them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Failure, Reply};
use cairn_cluster::{Call, Class, Members, Pool, ServiceId, Standing};
use cairn_core::NodeId;
use cairn_core::follow;
use cairn_core::latency::Waits;
use cairn_repair::Elsewhere;
use cairn_repair::damage::{Found, Position};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};

use crate::admin::Outlook;
use crate::admin::status::forwarding::Telling;
use crate::peers::damage_report;
use crate::peers::rpc::{INTRODUCE, WAITS};

/// How long a node is given. What it would say later is of another second.
const PATIENCE: Duration = Duration::from_secs(1);

/// The answering end.
pub fn answer(telling: &Telling) -> Result<Reply, Failure> {
    let waits = telling.admin()?.pace.waits();
    Ok(Reply::head(minicbor::to_vec(&waits).expect("encoding into memory does not fail")))
}

/// The other nodes.
#[derive(Debug)]
pub struct OtherNodes {
    me: NodeId,
    members: follow::Receiver<Arc<Members>>,
    pool: Arc<Pool>,
}

impl OtherNodes {
    /// Those that this node sees.
    pub fn of(outlook: &Outlook) -> Arc<Self> {
        let Outlook { me, members, pool, .. } = outlook;
        Arc::new(Self { me: me.node, members: members.clone(), pool: pool.clone() })
    }

    async fn ask(&self, node: NodeId) -> Option<Waits> {
        let call = Call::new(ServiceId::CONTROL, WAITS, Bytes::new());
        match self.pool.call(node, Class::Control, call, PATIENCE).await {
            Ok(answer) => minicbor::decode(&answer.head).ok(),
            // An earlier release does not know, and whoever is silent has clients that wait for other reasons.
            Err(error) => {
                tracing::debug!(%node, %error, "what clients of another node wait is not known");
                None
            }
        }
    }
}

impl Elsewhere for OtherNodes {
    fn waits(&self) -> BoxFuture<'_, Waits> {
        async {
            let members = self.members.borrow().clone();
            let others = members.0.values().filter(|other| other.standing == Standing::Alive && other.node != self.me);
            let told = join_all(others.map(|other| self.ask(other.node))).await;
            let mut all = Waits::default();
            told.iter().flatten().for_each(|waits| all.add(waits));
            all
        }
        .boxed()
    }

    fn tell<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, Found)]) -> BoxFuture<'a, bool> {
        // What is known here this process's own daemon knows.
        async move { leader == self.me || damage_report::tell(&self.pool, leader, damaged).await }.boxed()
    }

    fn reaches(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let call = Call::new(ServiceId::CONTROL, INTRODUCE, Bytes::new());
        async move { self.pool.call(node, Class::Control, call, PATIENCE).await.is_ok() }.boxed()
    }
}
