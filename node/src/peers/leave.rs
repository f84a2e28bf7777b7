//! Shutdown notifications. Peers mark the sender as suspect at once, without waiting for the failure detector, so reads and
//! writes avoid its drives before they disappear. The mark ends when the node restarts.
//!
//! A node that is still opening its drives (`loading`) is marked as suspect too, because it cannot serve. Its drives are not
//! declared lost as long as it gossips. If its heartbeats stop, `loading` is cleared, so that it counts as down.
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
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, Class, Liveness, Member, Members, Pool, ServiceId};
use cairn_core::NodeId;
use cairn_core::watch;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use tokio_util::sync::CancellationToken;

use crate::peers::rpc::LEAVE;

/// Short, because a peer only records the notification.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds the map. No cluster has this many nodes.
const NODES_MAX: usize = 4096;

#[derive(Debug, Encode, Decode)]
struct LeaveRequest {
    /// The start counter of the process that is shutting down. Gossip calls it the generation.
    #[n(0)]
    generation: u64,
}

/// For each node, the highest start counter with which it has announced a shutdown.
#[derive(Debug, Default)]
pub struct Departures(watch::Sender<BTreeMap<NodeId, u64>>);

impl Departures {
    /// Records a notification. The sender is authenticated, so a node can announce only its own shutdown.
    pub fn handle(&self, request: &Request) -> Result<Reply, ServiceError> {
        let notification: LeaveRequest = minicbor::decode(&request.head).map_err(|_| Declined::InvalidArguments)?;
        self.0.send_if_modified(|departed| {
            if departed.len() >= NODES_MAX && !departed.contains_key(&request.from) {
                return false;
            }
            let known = departed.entry(request.from).or_default();
            let changed = notification.generation > *known;
            *known = notification.generation.max(*known);
            changed
        });
        Ok(Reply::head(Bytes::new()))
    }

    /// Merges the notifications into the members from gossip, until `stop` is cancelled.
    pub async fn merge(
        self: Arc<Self>,
        mut gossip: watch::Receiver<Arc<Members>>,
        merged: watch::Sender<Arc<Members>>,
        stop: CancellationToken,
    ) {
        let mut departed = self.0.subscribe();
        loop {
            let members = mark_unavailable(&gossip.borrow_and_update().clone(), &departed.borrow_and_update());
            merged.send_if_modified(|before| {
                let has_changed = *before != members;
                *before = members;
                has_changed
            });
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = departed.changed() => if changed.is_err() { return },
                changed = gossip.changed() => if changed.is_err() { return },
            }
        }
    }
}

fn mark_unavailable(members: &Arc<Members>, departed: &BTreeMap<NodeId, u64>) -> Arc<Members> {
    let has_departed = |member: &Member| departed.get(&member.node).is_some_and(|last| *last >= member.generation);
    let is_affected =
        |member: &Member| member.is_loading() || (member.liveness == Liveness::Alive && has_departed(member));
    if !members.0.values().any(is_affected) {
        return members.clone();
    }
    let mut members = (**members).clone();
    for member in members.0.values_mut().filter(|member| is_affected(member)) {
        match (member.liveness, &mut member.info) {
            (Liveness::Alive, _) => member.liveness = Liveness::Suspect,
            (_, Some(info)) => info.loading = false,
            (_, None) => {}
        }
    }
    Arc::new(members)
}

/// Notifies every live peer. A peer that misses the notification relies on its failure detector.
pub async fn announce_shutdown(pool: &Pool, generation: u64, members: &Members) {
    let notification = minicbor::to_vec(LeaveRequest { generation }).expect("encoding to memory cannot fail");
    let notification = Bytes::from(notification);
    let calls = members.with_liveness(Liveness::Alive).map(|member| {
        let call = Call::new(ServiceId::CONTROL, LEAVE, notification.clone());
        async move {
            if let Err(error) = pool.call(member.node, Class::Control, call, TIMEOUT).await {
                tracing::debug!(%error, "cannot notify a peer of the shutdown");
            }
        }
    });
    join_all(calls).await;
}

#[cfg(test)]
mod tests {
    use cairn_cluster::{NodeInfo, Payload};
    use cairn_core::MonotonicTime;

    use super::*;

    fn members(generation: u64, liveness: Liveness) -> Arc<Members> {
        let node = NodeId(7);
        let member =
            Member { node, generation, liveness, since: MonotonicTime(Duration::ZERO), silent_since: None, info: None };
        Arc::new(Members([(node, member)].into()))
    }

    fn notification(generation: u64) -> Request {
        Request {
            from: NodeId(7),
            class: Class::Control,
            method: LEAVE,
            timeout: TIMEOUT,
            head: minicbor::to_vec(LeaveRequest { generation }).unwrap().into(),
            body: Payload::empty(),
        }
    }

    #[test]
    fn loading_node_is_suspect_while_it_gossips() {
        let marked = |liveness, loading| {
            let mut members = (*members(1, liveness)).clone();
            let info = NodeInfo { loading, ..NodeInfo::at("10.0.0.1:7000".parse().unwrap()) };
            members.0.values_mut().for_each(|member| member.info = Some(info.clone()));
            let marked = mark_unavailable(&Arc::new(members), &BTreeMap::new());
            (marked.liveness(NodeId(7)), marked.is_loading(NodeId(7)))
        };
        assert_eq!(marked(Liveness::Alive, true), (Liveness::Suspect, true));
        assert_eq!(marked(Liveness::Alive, false), (Liveness::Alive, false));
        assert_eq!(marked(Liveness::Suspect, true), (Liveness::Suspect, false), "it died while it was loading");
        assert_eq!(marked(Liveness::Dead, true), (Liveness::Dead, false));
    }

    #[tokio::test]
    async fn departed_node_is_suspect_until_it_restarts() {
        let departures = Arc::new(Departures::default());
        let (gossip, gossip_receiver) = watch::channel(members(3, Liveness::Alive));
        let (merged, mut merged_receiver) = watch::channel(Arc::default());
        let (stop, node) = (CancellationToken::new(), NodeId(7));
        let task = tokio::spawn(departures.clone().merge(gossip_receiver, merged, stop.clone()));
        merged_receiver.wait_for(|members| members.liveness(node) == Liveness::Alive).await.unwrap();
        departures.handle(&notification(3)).unwrap();
        merged_receiver.wait_for(|members| members.liveness(node) == Liveness::Suspect).await.unwrap();
        // A late heartbeat changes nothing; a restart does.
        gossip.replace(members(3, Liveness::Alive));
        gossip.replace(members(4, Liveness::Alive));
        merged_receiver.wait_for(|members| members.liveness(node) == Liveness::Alive).await.unwrap();
        departures.handle(&notification(3)).unwrap();
        assert_eq!(
            mark_unavailable(&members(4, Liveness::Alive), &departures.0.borrow()).liveness(node),
            Liveness::Alive
        );
        assert_eq!(
            mark_unavailable(&members(3, Liveness::Dead), &departures.0.borrow()).liveness(node),
            Liveness::Dead
        );
        assert!(departures.handle(&Request { head: Bytes::from_static(b"\xFFno"), ..notification(9) }).is_err());
        stop.cancel();
        task.await.unwrap();
    }
}
