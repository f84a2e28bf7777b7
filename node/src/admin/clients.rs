//! `GET usage/clients`: each node briefly samples its request traces, and sums them by the requested grouping.

use core::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::clients::{
    ClientGroup, ClientTraffic, Clients, ClientsRequest, RunningRequest, SAMPLE_SECONDS,
};
use cairn_admin_api::api::jobs::MissingNode;
use cairn_admin_api::endpoints::{GET_CLIENTS, PREFIX};
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::share::Share;
use cairn_gateway::RecordedCaller;
use cairn_iam::PrincipalKind;
use cairn_identity::Caller;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::trace::Tracer;
use super::user_names::qualified;
use crate::api_error::{AdminError, Result, unavailable};
use crate::peers::forward;
use crate::peers::rpc::CLIENTS;

/// How often the trace buffer is read. This keeps up with 200,000 requests a second.
const READ_INTERVAL: Duration = Duration::from_millis(50);
const NODE_TIMEOUT: Duration = Duration::from_secs(SAMPLE_SECONDS + 3);

/// Clients can name any number of buckets, so the least busy groups of requests are dropped when there are this many.
const GROUPS_MAX: usize = 10_000;

/// The most groups, and the most running requests, that a node returns.
const ROWS_MAX: usize = 100;

/// The limit on concurrent `GET usage/clients` requests. It applies once to operators, and once to all other callers together.
pub(super) const SAMPLES_MAX: usize = 8;

/// Whose requests a caller may see.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Visible {
    All,
    Account(String),
    Arn(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sample {
    by: ClientGroup,
    visible: Visible,
    /// The ids of the caller's account and user, which are charged for the sample.
    share: (u64, u64),
}

impl Sample {
    fn includes(&self, caller: Option<&RecordedCaller>, path: &str) -> bool {
        path.strip_prefix(PREFIX) != Some(GET_CLIENTS.route.path)
            && match &self.visible {
                Visible::All => true,
                Visible::Account(id) => caller.is_some_and(|caller| caller.account.as_ref() == Some(id)),
                Visible::Arn(arn) => caller.is_some_and(|caller| caller.arn == *arn),
            }
    }

    fn group(&self, caller: Option<&RecordedCaller>, bucket: Option<&str>, source: Option<IpAddr>) -> String {
        match self.by {
            ClientGroup::User => user_name(caller),
            ClientGroup::Bucket => bucket.unwrap_or("-").to_owned(),
            ClientGroup::Address => address(source),
        }
    }
}

fn user_name(caller: Option<&RecordedCaller>) -> String {
    match caller {
        Some(RecordedCaller { user: Some(user), account: Some(account), .. }) => qualified(user, account),
        Some(anonymous) => anonymous.arn.clone(),
        None => "-".to_owned(),
    }
}

fn address(source: Option<IpAddr>) -> String {
    source.map_or_else(|| "-".to_owned(), |address| address.to_string())
}

fn keep_busiest(clients: &mut Clients) {
    let busiest = clients.ranked().into_iter().take(ROWS_MAX);
    clients.groups = busiest.map(|(name, traffic)| (name.clone(), traffic.clone())).collect();
    clients.running.sort_by_key(|request| Reverse(request.duration_micros));
    clients.running.truncate(ROWS_MAX);
}

/// Samples this node's requests for a few seconds. The flag is set if the trace buffer dropped some of them.
pub(super) async fn sample_locally(tracer: &Tracer, sample: &Sample) -> Result<(Clients, bool)> {
    let slots = if sample.visible == Visible::All { &tracer.operator_samples } else { &tracer.other_samples };
    let _slot = slots
        .try_acquire(Share::new(sample.share.0, sample.share.1))
        .ok_or_else(|| unavailable("too many callers are watching the requests"))?;
    let running = tracer.running.get().ok_or_else(|| unavailable("the node is starting"))?;
    let mut position = tracer.buffer.read(None).from;
    let earlier = BTreeMap::from_iter(running.list().map(|request| (request.id.number, request.bytes)));
    let new_bytes = |number, bytes: u64| bytes.saturating_sub(earlier.get(&number).copied().unwrap_or(0));
    let (mut clients, mut is_partial) = (Clients::default(), false);
    let end = Instant::now() + Duration::from_secs(SAMPLE_SECONDS);
    while Instant::now() < end {
        sleep(READ_INTERVAL).await;
        let unread = tracer.buffer.read(Some(position));
        position = unread.from;
        position.sequence += unread.records.len() as u64;
        is_partial |= unread.dropped > 0;
        for record in unread.records.iter().filter(|it| sample.includes(it.caller.as_ref(), &it.path)) {
            let group = sample.group(record.caller.as_ref(), record.bucket.as_deref(), record.source);
            *clients.groups.entry(group).or_default() += ClientTraffic {
                requests: 1,
                errors: u64::from(record.status >= 400),
                slowest_micros: record.duration.as_micros() as u64,
                bytes: new_bytes(record.id.number, record.received_bytes + record.sent_bytes),
                running: 0,
            };
        }
        if clients.groups.len() > GROUPS_MAX {
            keep_busiest(&mut clients);
        }
    }
    for request in running.list().filter(|it| sample.includes(it.caller.as_ref(), &it.target)) {
        let group = sample.group(request.caller.as_ref(), request.bucket.as_deref(), request.source);
        let bytes = new_bytes(request.id.number, request.bytes);
        *clients.groups.entry(group).or_default() += ClientTraffic { bytes, running: 1, ..ClientTraffic::default() };
        clients.running.push(RunningRequest {
            request_id: request.id.to_string(),
            user: user_name(request.caller.as_ref()),
            address: address(request.source),
            method: request.method,
            target: request.target,
            duration_micros: tracer.clock.elapsed().since(request.started).as_micros() as u64,
            bytes: request.bytes,
        });
    }
    keep_busiest(&mut clients);
    Ok((clients, is_partial))
}

pub(super) async fn get(tracer: Arc<Tracer>, caller: Caller, ClientsRequest { by }: ClientsRequest) -> Result<Clients> {
    let principal = &caller.principal;
    let is_operator = caller.authorize_cluster(GET_CLIENTS.route.action).is_ok();
    let visible = match (principal.kind(), principal.owner_id()) {
        _ if is_operator => Visible::All,
        (PrincipalKind::Account, Some(id)) if principal.is_unrestricted() => Visible::Account(id.to_owned()),
        (PrincipalKind::User, _) if principal.is_unrestricted() => Visible::Arn(principal.arn().to_owned()),
        // These credentials share their ARN with other callers. Filtering by ARN would show those callers' requests, and so the
        // names of objects that this caller may not list.
        _ => {
            let reason = "roles, single sign-on and keys with a policy of their own need cairn:GetTrace";
            return Err(AdminError(ApiError::new(ErrorCode::AccessDenied, reason)));
        }
    };
    let share = (principal.account().map_or(0, |account| account.0), principal.share().entity);
    let (tracer, sample) = (&*tracer, &Sample { by, visible, share });
    let samples = tracer.gateways()?.into_iter().map(|(node, row)| async move {
        let result = match tracer.cluster.as_ref().filter(|cluster| cluster.local.node != node) {
            Some(cluster) => forward::call(&cluster.pool, node, CLIENTS, sample, NODE_TIMEOUT).await,
            None => sample_locally(tracer, sample).await.map_err(Into::into),
        };
        (row.address.filter(|_| is_operator).unwrap_or_else(|| node.to_string()), result)
    });
    let mut all = Clients::default();
    for (node, result) in join_all(samples).await {
        let reason = match result {
            Ok((clients, is_partial)) => {
                for (name, traffic) in clients.groups {
                    *all.groups.entry(name).or_default() += traffic;
                }
                all.running.extend(clients.running);
                is_partial.then(|| "it is too busy to count all requests".to_owned())
            }
            Err(error) => Some(if is_operator { error.to_string() } else { "it is busy or down".to_owned() }),
        };
        all.missing_nodes.extend(reason.map(|reason| MissingNode { node, reason }));
    }
    keep_busiest(&mut all);
    Ok(all)
}
