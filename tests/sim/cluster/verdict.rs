//! Compares the margins in a node's verdict with an exhaustive search over the stripes and the voters' logs.
//!
//! The verdict must reflect a fault that lasted for the whole status request: a drive is lost in the rows or refuses writes on
//! the queried node, or a machine is off. A stripe counts only if its row did not change during the request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::SafetyLevel;
use cairn_core::{DriveId, StripeId};
use cairn_metadata::query;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, Table};
use tokio::time::{Instant, sleep, timeout};

use super::machine::{Machine, RunningNode, ip};
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World};

const INTERVAL: Duration = Duration::from_secs(1);

/// Limits each status request, so that a node without a quorum does not block the checks of the other nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How many more drive failures and node failures the data survives, and then the same two for the metadata.
type Margins = [Option<i32>; 4];

struct Sample {
    /// Each stripe's row, and the number of failures that its profile tolerates.
    stripes: BTreeMap<StripeId, (StripeRow, usize)>,
    drives: BTreeMap<DriveId, DriveRow>,
    refusing: BTreeSet<DriveId>,
    /// For each machine, see [`Machine::off_since_boot`].
    off: Vec<Option<u64>>,
    /// For each machine that serves, the number of copies of its log.
    copies: Vec<Option<u8>>,
}

impl Sample {
    fn take(world: &World, running: &RunningNode) -> Result<Self, RowError> {
        let (view, mut stripes) = (running.log.read_stale(), BTreeMap::new());
        let profiles: BTreeMap<_, _> = query::profiles(&view)?.into_iter().collect();
        StripeRow::scan(&view, &[Table::Stripe as u8], |id, row| {
            let tolerance = profiles[&row.profile()].geometry.tolerance();
            stripes.insert(id, (row, tolerance));
            ControlFlow::Continue(())
        })?;
        let own = running.drives.iter().filter_map(|store| store.upgrade());
        let refusing = own.filter(|store| store.has_failed());
        let copies = |machine: &Machine| Some(machine.running()?.metadata.status().log.epoch.quorum.copies);
        Ok(Self {
            stripes,
            drives: drive_states(&view)?,
            refusing: refusing.map(|store| store.drive()).collect(),
            off: world.machines.iter().map(|machine| machine.off_since_boot()).collect(),
            copies: world.machines.iter().map(|machine| copies(machine)).collect(),
        })
    }
}

/// The number of failures that is always survived: one less than the cost of the cheapest fatal subset of `0..count`.
fn survived(count: usize, cost_if_fatal: impl Fn(&[usize]) -> Option<usize>) -> Option<i32> {
    let subsets = (0..1u32 << count).map(|set| (0..count).filter(|at| set >> at & 1 == 1).collect::<Vec<_>>());
    subsets.filter_map(|subset| cost_if_fatal(&subset)).min().map(|cost| cost as i32 - 1)
}

/// Asserts that the verdict claims no margin that is too high. Returns the claimed and the true margins, or `None` if a fault
/// prevents the check.
async fn check(world: &World, machine: &Machine) -> Option<(Margins, Margins)> {
    let running = machine.running()?;
    let before = Sample::take(world, &running).ok()?;
    let status = timeout(REQUEST_TIMEOUT, world.status(&running)).await.ok()??;
    let status: ClusterStatus = serde_json::from_value(status).unwrap();
    // Skip the check during a recovery, because the verdict then ignores the stripes of the old backup.
    if running.power.is_off() || status.unfinished_recovery().is_some() {
        return None;
    }
    let (after, verdict) = (Sample::take(world, &running).ok()?, status.verdict());
    let machine_of = |node: &Node| {
        let address: SocketAddr = node.address.as_ref()?.parse().unwrap();
        (0..world.machines.len()).find(|&number| ip(number) == address.ip())
    };
    let is_off =
        |node: &Node| machine_of(node).is_some_and(|at| before.off[at].is_some() && before.off[at] == after.off[at]);
    let has_failed = |drive: &DriveId| {
        let row = &before.drives[drive];
        let is_on_dead_node = status.nodes.iter().any(|node| node.id == row.node.to_string() && is_off(node));
        (before.refusing.contains(drive) && after.refusing.contains(drive))
            || (after.drives.get(drive) == Some(row) && (row.state == DriveState::Lost || is_on_dead_node))
    };
    let failed: BTreeSet<DriveId> = before.drives.keys().copied().filter(has_failed).collect();

    let unchanged = before.stripes.iter().filter(|(id, stripe)| after.stripes.get(id) == Some(stripe));
    let layouts = unchanged.map(|(_, (row, tolerance))| {
        (row.shape.geometry, row.positions.iter().map(|placed| placed.drive).collect::<Vec<_>>(), *tolerance)
    });
    let (mut drives, mut nodes) = (Vec::new(), Vec::new());
    for (geometry, on, tolerance) in layouts.collect::<BTreeSet<_>>() {
        let is_fatal = |hit: &[usize]| {
            let missing = (0..on.len()).filter(|at| hit.contains(at) || failed.contains(&on[*at]));
            !geometry.is_decodable(missing.map(|at| at as u8))
        };
        let owners = |hit: &[usize]| hit.iter().map(|&at| before.drives[&on[at]].node).collect::<BTreeSet<_>>().len();
        let margin = survived(on.len(), |hit| is_fatal(hit).then_some(hit.len()));
        assert!(!verdict.level.is_healthy() || margin >= Some(tolerance as i32), "{geometry} on {on:?}: {verdict:#?}");
        drives.extend(margin);
        nodes.extend(survived(on.len(), |hit| is_fatal(hit).then(|| owners(hit))));
    }

    let voters: Vec<&Node> = status.nodes.iter().filter(|node| node.is_voter && !is_off(node)).collect();
    let loses_quorum = |hit: &[usize]| voters.len() - hit.len() <= status.metadata.voters / 2;
    let copies = |&voter: &usize| {
        let known = machine_of(voters[voter]).and_then(|at| Some(before.copies[at]?.max(after.copies[at]?)));
        usize::from(known.unwrap_or(u8::MAX))
    };
    let log_drives = survived(voters.len(), |hit| loses_quorum(hit).then(|| hit.iter().map(copies).sum()));
    let log_nodes = survived(voters.len(), |hit| loses_quorum(hit).then_some(hit.len()));
    if status.stored.bytes_in_metadata > 0 && !drives.is_empty() {
        drives.extend(log_drives);
        nodes.extend(log_nodes);
    }

    let at_least_zero = |nodes: Option<i32>| nodes.map(|nodes| nodes.max(0));
    let truth =
        [drives.into_iter().min(), at_least_zero(nodes.into_iter().min()), log_drives, at_least_zero(log_nodes)];
    let (data, metadata) = (verdict.data, verdict.metadata);
    let claimed = [data.drives, data.nodes.map(i32::from), metadata.drives, metadata.nodes.map(i32::from)];
    assert!(
        claimed.iter().zip(&truth).all(|(claimed, truth)| truth.is_none() || claimed <= truth),
        "the margin is never too high: machine {} claims {claimed:?}, but without {failed:?} it is {truth:?}: {verdict:#?}",
        machine.number
    );
    assert!(verdict.level != SafetyLevel::Safe || voters.len() == status.metadata.voters, "{verdict:#?}");
    Some((claimed, truth))
}

/// Checks the machines in turn. Never returns.
pub async fn margins_are_never_too_high(world: &World) {
    for machine in world.machines.iter().cycle() {
        sleep(INTERVAL).await;
        check(world, machine).await;
    }
}

/// Waits until every member reports exactly the true margins. Call this after the faults have stopped.
pub async fn margins_become_exact(world: &World) {
    let is_exact =
        |(claimed, truth): (Margins, Margins)| (0..4).all(|at| truth[at].is_none() || claimed[at] == truth[at]);
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    for machine in world.members() {
        loop {
            let found = check(world, machine).await;
            if found.is_some_and(is_exact) {
                break;
            }
            assert!(Instant::now() < deadline, "the margins of machine {} stay too low: {found:?}", machine.number);
            sleep(POLL_INTERVAL).await;
        }
    }
}
