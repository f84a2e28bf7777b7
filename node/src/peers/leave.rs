//! Shutdown notifications. Peers mark the sender as suspect at once, without waiting for the failure detector, so reads
//! and writes avoid its drives before they disappear. The mark ends when the node restarts with a higher generation.
//!
//! ```text
//! members from gossip ----+
//!                         +--> the members that this process uses
//! shutdown notifications -+
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Failure, Reply, Request};
use cairn_cluster::{Call, Class, Members, Pool, ServiceId, Standing};
use cairn_core::NodeId;
use cairn_core::follow;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use tokio_util::sync::CancellationToken;

use crate::peers::rpc::LEAVE;

/// Short, because a peer only records the notification.
const PATIENCE: Duration = Duration::from_secs(1);

/// Bounds the map. No cluster has this many nodes.
const NODES_MAX: usize = 4096;

#[derive(Debug, Encode, Decode)]
struct Farewell {
    /// The generation that is shutting down.
    #[n(0)]
    generation: u64,
}

/// The last generation of each node that announced its shutdown.
#[derive(Debug, Default)]
pub struct Leaving(follow::Sender<BTreeMap<NodeId, u64>>);

impl Leaving {
    /// Records a notification. The sender is authenticated, so a node can announce only its own shutdown.
    pub fn answer(&self, request: &Request) -> Result<Reply, Failure> {
        let farewell: Farewell = minicbor::decode(&request.head).map_err(|_| Declined::NotUnderstood)?;
        self.0.change(|left| {
            if left.len() >= NODES_MAX && !left.contains_key(&request.from) {
                return false;
            }
            let known = left.entry(request.from).or_default();
            let news = farewell.generation > *known;
            *known = farewell.generation.max(*known);
            news
        });
        Ok(Reply::head(Bytes::new()))
    }

    /// Merges the notifications into the members from gossip, until `stop` is cancelled.
    pub async fn keep(
        self: Arc<Self>,
        mut heard: follow::Receiver<Arc<Members>>,
        seen: follow::Sender<Arc<Members>>,
        stop: CancellationToken,
    ) {
        let mut left = self.0.subscribe();
        loop {
            let members = without(&heard.borrow_and_update().clone(), &left.borrow_and_update());
            seen.change(|before| {
                let news = *before != members;
                *before = members;
                news
            });
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = left.changed() => if changed.is_err() { return },
                changed = heard.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Returns the members with the departed ones marked as suspect.
fn without(members: &Arc<Members>, left: &BTreeMap<NodeId, u64>) -> Arc<Members> {
    let gone = |node: &NodeId, generation| left.get(node).is_some_and(|left| *left >= generation);
    if !members.0.iter().any(|(node, member)| member.standing == Standing::Alive && gone(node, member.generation)) {
        return members.clone();
    }
    let mut members = (**members).clone();
    for (node, member) in &mut members.0 {
        if member.standing == Standing::Alive && gone(node, member.generation) {
            member.standing = Standing::Suspect;
        }
    }
    Arc::new(members)
}

/// Notifies every live peer. A peer that misses the notification relies on its failure detector.
pub async fn say_farewell(pool: &Pool, generation: u64, members: &Members) {
    let farewell = minicbor::to_vec(Farewell { generation }).expect("encoding to memory cannot fail");
    let farewell = Bytes::from(farewell);
    let said = members.with(Standing::Alive).map(|member| {
        let call = Call::new(ServiceId::CONTROL, LEAVE, farewell.clone());
        async move {
            if let Err(error) = pool.call(member.node, Class::Control, call, PATIENCE).await {
                tracing::debug!(%error, "cannot notify a peer of the shutdown");
            }
        }
    });
    join_all(said).await;
}

#[cfg(test)]
mod tests {
    use cairn_cluster::{Member, Payload};
    use cairn_core::Elapsed;

    use super::*;

    fn members(generation: u64, standing: Standing) -> Arc<Members> {
        let node = NodeId(7);
        let member = Member { node, generation, standing, since: Elapsed(Duration::ZERO), profile: None };
        Arc::new(Members([(node, member)].into()))
    }

    fn farewell(generation: u64) -> Request {
        Request {
            from: NodeId(7),
            class: Class::Control,
            method: LEAVE,
            patience: PATIENCE,
            head: minicbor::to_vec(Farewell { generation }).unwrap().into(),
            body: Payload::empty(),
        }
    }

    #[tokio::test]
    async fn departed_node_is_suspect_until_it_restarts() {
        let leaving = Arc::new(Leaving::default());
        let (heard, hearing) = follow::follow(members(3, Standing::Alive));
        let (seen, mut seeing) = follow::follow(Arc::default());
        let (stop, node) = (CancellationToken::new(), NodeId(7));
        let keeping = tokio::spawn(leaving.clone().keep(hearing, seen, stop.clone()));
        seeing.wait_for(|members| members.standing(node) == Standing::Alive).await.unwrap();
        leaving.answer(&farewell(3)).unwrap();
        seeing.wait_for(|members| members.standing(node) == Standing::Suspect).await.unwrap();
        // A late heartbeat changes nothing; a restart does.
        heard.replace(members(3, Standing::Alive));
        heard.replace(members(4, Standing::Alive));
        seeing.wait_for(|members| members.standing(node) == Standing::Alive).await.unwrap();
        leaving.answer(&farewell(3)).unwrap();
        assert_eq!(without(&members(4, Standing::Alive), &leaving.0.borrow()).standing(node), Standing::Alive);
        assert_eq!(without(&members(3, Standing::Dead), &leaving.0.borrow()).standing(node), Standing::Dead);
        assert!(leaving.answer(&Request { head: Bytes::from_static(b"\xFFno"), ..farewell(9) }).is_err());
        stop.cancel();
        keeping.await.unwrap();
    }
}
