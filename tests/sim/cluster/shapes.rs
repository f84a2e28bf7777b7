//! Clusters of random shapes, whose nodes restart, stay away beyond the grace period, flap and fill up.
//!
//! The checks use only the stripe rows and `Geometry::is_decodable`, and none of the code that places or spreads stripes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::jobs;
use cairn_core::units::{GIB, MIB};
use cairn_core::{DriveId, FailureDomain, StripeId};
use cairn_harness::object_mix::MixRequest;
use cairn_journal::FileSystem as _;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Row, Table};
use cairn_test_support::faulty_fs::FaultPlan;
use futures::future::select;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::machine::{Machine, RunningNode};
use super::workload::REQUEST_TIMEOUT;
use super::{BOOTSTRAP_TIMEOUT, BUCKET, POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, run};

const FAULTS: usize = 4;

/// Bounds the data, and thereby the time of a run.
const OBJECTS_MAX: usize = 120;

/// Larger than an inline object.
const OBJECT_BYTES: usize = 70_000;

#[derive(Debug, Clone, Copy)]
struct NodeShape {
    drives: usize,
    drive_bytes: u64,
    zone: &'static str,
    stores_chunks: bool,
    storage_only: bool,
}

fn draw_shape(rng: &mut StdRng) -> Vec<NodeShape> {
    // Half of the clusters have three nodes, because those have the least choice.
    let nodes = if rng.random() { 3 } else { rng.random_range(4..=9) };
    let drives_max = [2, 4, 6, 12][rng.random_range(0..4)];
    let is_equal = rng.random_ratio(1, 3);
    let zones: &[&str] = [&[""][..], &[""], &["a", "b"], &["a", "b", "c"]][rng.random_range(0..4)];
    let without_chunks = rng.random_range(0..12);
    let mut shape = Vec::new();
    for number in 0..nodes {
        let stores_chunks = number >= 3 || number != without_chunks;
        let drives = if is_equal { drives_max } else { rng.random_range(1..=drives_max) };
        shape.push(NodeShape {
            drives: if stores_chunks { drives } else { 1 },
            drive_bytes: [256, 512, 1024][rng.random_range(0..3)] * GIB,
            zone: zones[if number < zones.len() { number } else { rng.random_range(0..zones.len()) }],
            stores_chunks,
            storage_only: number >= 3 && rng.random_ratio(1, 3),
        });
    }
    shape
}

pub fn simulate(seed: u64) -> Vec<String> {
    let shape = draw_shape(&mut StdRng::seed_from_u64(!seed));
    let scenario = async |world: &World| {
        world.note(&format!("{shape:?}"));
        let site =
            Site { world, shape: &shape, classes: RefCell::default(), objects: RefCell::default(), sent: Cell::new(0) };
        Box::pin(site.form()).await;
        Box::pin(site.add_profiles()).await;
        let steps = async {
            Box::pin(site.restart_under_uploads()).await;
            select(Box::pin(site.inject_faults()), Box::pin(site.upload_for_ever())).await;
            world.within(SERVE_TIMEOUT, "all serve after the faults", world.wait_until_serving()).await;
            site.wait_until_healthy().await;
            site.wait_until_repair_ends().await;
        };
        select(Box::pin(steps), Box::pin(site.check_for_ever())).await;
        Box::pin(site.read_without_a_node()).await;
    };
    run(seed, shape.len(), None, scenario).0
}

struct Site<'a> {
    world: &'a World,
    shape: &'a [NodeShape],
    classes: RefCell<Vec<&'static str>>,
    /// The numbers of the objects whose upload was acknowledged.
    objects: RefCell<Vec<usize>>,
    sent: Cell<usize>,
}

fn body(number: usize) -> Bytes {
    let mut bytes = vec![0; OBJECT_BYTES + number];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

fn stripes(running: &RunningNode) -> BTreeMap<StripeId, StripeRow> {
    let mut stripes = BTreeMap::new();
    let scanned = StripeRow::scan(&running.log.read_stale(), &[Table::Stripe as u8], |id, row| {
        stripes.insert(id, row);
        ControlFlow::Continue(())
    });
    scanned.map(|()| stripes).unwrap()
}

/// The name of the node or the zone of each drive.
fn domains(running: &RunningNode, domain: FailureDomain) -> BTreeMap<DriveId, String> {
    let rows = running.log.read_stale();
    let name = |node| match domain {
        FailureDomain::Zone => NodeRow::require(&rows, &node).unwrap().zone,
        _ => node.to_string(),
    };
    drive_states(&rows).unwrap().into_iter().map(|(drive, row)| (drive, name(row.node))).collect()
}

/// Removes every set of `count` domains in turn, and returns the first without which the stripe cannot be decoded.
fn fatal_loss(row: &StripeRow, domains: &BTreeMap<DriveId, String>, count: u32) -> Option<Vec<String>> {
    let names = Vec::from_iter(domains.values().collect::<BTreeSet<_>>());
    for set in (0..1u32 << names.len()).filter(|set| set.count_ones() == count) {
        let lost: Vec<String> = (0..names.len()).filter(|at| set >> at & 1 == 1).map(|at| names[at].clone()).collect();
        let missing = (0..).zip(&row.positions).filter(|(_, placed)| lost.contains(&domains[&placed.drive]));
        if !row.shape.geometry.is_decodable(missing.map(|(position, _)| position)) {
            return Some(lost);
        }
    }
    None
}

impl Site<'_> {
    async fn form(&self) {
        for (machine, node) in self.world.machines.iter().zip(self.shape) {
            for _ in 1..node.drives {
                machine.configure_drive(None, &machine.add_disk());
            }
            set_capacity(machine, |_| node.drive_bytes);
            machine.zone.set(node.zone);
            machine.stores_chunks.set(node.stores_chunks);
            machine.storage_only.set(node.storage_only);
            machine.start();
        }
        let drives: usize = self.shape.iter().filter(|node| node.stores_chunks).map(|node| node.drives).sum();
        let formed = async {
            self.world.wait_until_serving().await;
            while !self.status().await.is_some_and(|(_, status)| {
                status.drives.len() == drives && status.metadata.voters == status.metadata.voters_target
            }) {
                sleep(POLL_INTERVAL).await;
            }
        };
        self.world.within(BOOTSTRAP_TIMEOUT, "a cluster forms", formed).await;
        let s3 = self.world.machines[0].wait_until_running().await.s3;
        assert_eq!(s3.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
        let status = self.wait_until_healthy().await;
        let survival = status.classes["STANDARD"].survival.clone().unwrap();
        assert!(survival.domain >= FailureDomain::Node, "the default survives no node: {survival:?}");
        self.world.note(&format!("STANDARD is {survival:?}"));
        self.classes.borrow_mut().push("STANDARD");
    }

    /// Adds a local reconstruction code and a profile on a drive class, if the cluster allows them.
    async fn add_profiles(&self) {
        let s3 = self.world.machines[0].wait_until_running().await.s3;
        let post = async |path: &str, request: Value| {
            s3.send("POST", &format!("/.cairn/v1/{path}"), "", request.to_string().into()).await
        };
        let mut fast: Vec<String> = self.wait_until_healthy().await.drives.into_iter().map(|drive| drive.id).collect();
        let first = fast[0].clone();
        fast.retain(|drive| *drive == first || self.world.draw(|rng| rng.random()));
        assert_eq!(post("drives/class", json!({"drives": fast, "class": "fast"})).await.0, 200);
        let local = self.world.draw(|rng| ["4+2+1", "6+2+2", "12+2+2"][rng.random_range(0..3)]);
        for (class, geometry, drive_class) in [("LOCAL", local, ""), ("FAST", "4+2", "fast")] {
            let request = json!({"class": class, "geometry": geometry, "drive_class": drive_class, "domain": "node"});
            match post("profiles", request).await {
                (200, _) => self.classes.borrow_mut().push(class),
                (status, body) => {
                    assert!(status == 400 && String::from_utf8_lossy(&body).contains("cannot survive"), "{body:?}")
                }
            }
        }
    }

    fn random_member(&self) -> Option<RunningNode> {
        let running: Vec<RunningNode> = self.world.members().filter_map(|machine| machine.running()).collect();
        running.get(self.world.draw(|rng| rng.random_range(0..running.len().max(1)))).cloned()
    }

    async fn status_of(&self, running: &RunningNode) -> Option<ClusterStatus> {
        let status = timeout(REQUEST_TIMEOUT, self.world.status(running)).await.ok()??;
        (!running.power.is_off()).then(|| serde_json::from_value(status).unwrap())
    }

    async fn status(&self) -> Option<(RunningNode, ClusterStatus)> {
        let running = self.random_member()?;
        let status = self.status_of(&running).await?;
        Some((running, status))
    }

    async fn wait_until(&self, what: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        let last = RefCell::new(None);
        let waiting = async {
            loop {
                match self.status().await {
                    Some((_, status)) if holds(&status) => return status,
                    Some((_, status)) => drop(last.replace(Some((status.problems, status.data, status.repair)))),
                    None => {}
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        let found = timeout(REPAIR_TIMEOUT, Box::pin(waiting)).await;
        found.unwrap_or_else(|_| panic!("timed out: {what}, on {:?}: {:#?}", self.shape, last.borrow()))
    }

    async fn wait_until_healthy(&self) -> ClusterStatus {
        let has_reported = |status: &ClusterStatus| status.drives.iter().all(|drive| drive.available_bytes.is_some());
        self.wait_until("the status is healthy", |status| status.fully_redundant && has_reported(status)).await
    }

    /// Fails if repair keeps moving or re-encoding the same data.
    async fn wait_until_repair_ends(&self) {
        let index = self.world.machines[0].wait_until_running().await.metadata.status().applied_index.0;
        let is_idle = |status: &ClusterStatus| {
            let kinds = [RepairJobKind::Rebuild, RepairJobKind::Rebalance, RepairJobKind::Recode];
            let is_active = jobs::active(&status.repair.jobs).any(|job| kinds.contains(&job.kind));
            status.fully_redundant && status.data.as_of_index >= Some(index) && !is_active
        };
        self.wait_until("repair ends", is_idle).await;
    }

    async fn upload(&self) {
        let Some(running) = self.random_member().filter(|_| self.sent.get() < OBJECTS_MAX) else { return };
        let number = self.sent.replace(self.sent.get() + 1);
        let class = self.classes.borrow()[number % self.classes.borrow().len()];
        let (path, headers) = (&format!("/{BUCKET}/{number}"), &[("x-amz-storage-class", class)]);
        let request = MixRequest { method: "PUT", path, query: "", headers, body: body(number), key: None };
        if let Ok((200, ..)) = timeout(REQUEST_TIMEOUT, Box::pin(running.s3.request(request))).await {
            self.objects.borrow_mut().push(number);
        }
    }

    async fn upload_for_ever(&self) {
        loop {
            self.upload().await;
            sleep(Duration::from_millis(700)).await;
        }
    }

    /// While one node is down, new stripes survive the loss of another, if the remaining drives allow that at any width.
    async fn restart_under_uploads(&self) {
        for _ in 0..6 {
            self.upload().await;
        }
        assert_eq!(self.objects.borrow().len(), 6, "a healthy cluster has refused an upload");
        let down = self.world.random_machine();
        down.cut_power();
        sleep(POLL_INTERVAL).await;
        let running = self.world.members().find_map(|machine| machine.running()).unwrap();
        let before = stripes(&running);
        for _ in 0..6 {
            self.upload().await;
        }
        let parity = ProfileRow::require(&running.log.read_stale(), &ProfileId::STANDARD).unwrap().geometry.parity();
        let others =
            self.shape.iter().enumerate().filter(|(number, node)| *number != down.number && node.stores_chunks);
        let width: usize = others.map(|(_, node)| node.drives.min(parity)).sum();
        let nodes = domains(&running, FailureDomain::Node);
        for (id, row) in stripes(&running) {
            if width > parity && row.profile() == ProfileId::STANDARD && !before.contains_key(&id) {
                assert_eq!(fatal_loss(&row, &nodes, 1), None, "a new stripe survives no node: {row:?}");
            }
        }
        down.start();
    }

    async fn inject_faults(&self) {
        let pause = async |seconds: u64| {
            sleep(Duration::from_millis(self.world.draw(|rng| rng.random_range(0..seconds * 1000)))).await;
        };
        for _ in 0..FAULTS {
            pause(8).await;
            let machine = self.world.random_machine();
            match self.world.draw(|rng| rng.random_range(0..5)) {
                0 => {
                    self.world.note(&format!("machine {} flaps", machine.number));
                    for _ in 0..3 {
                        machine.cut_power();
                        pause(8).await;
                        machine.start();
                        pause(4).await;
                    }
                }
                1 => {
                    self.world.note(&format!("machine {} has no room for repair", machine.number));
                    set_capacity(machine, |used| used + 256 * MIB);
                    pause(20).await;
                    set_capacity(machine, |_| self.shape[machine.number].drive_bytes);
                }
                _ => {
                    // The node returns within the grace period, during the rebuild, or after its data has been re-encoded.
                    self.world.note(&format!("machine {} is away", machine.number));
                    machine.cut_power();
                    pause(25).await;
                    machine.start();
                }
            }
        }
    }

    /// Whenever the status is healthy, every stripe survives its profile's failure domain, and as many nodes as the status says.
    async fn check_for_ever(&self) {
        loop {
            sleep(Duration::from_secs(1)).await;
            self.check().await;
        }
    }

    /// Returns whether the status was healthy.
    async fn check(&self) -> bool {
        let Some(running) = self.random_member() else { return false };
        let before = stripes(&running);
        let Some(status) = self.status_of(&running).await.filter(|status| status.fully_redundant) else { return false };
        let (nodes, zones) = (domains(&running, FailureDomain::Node), domains(&running, FailureDomain::Zone));
        let claimed = u32::from(status.verdict().data.nodes.unwrap_or(0)).max(1);
        for (_, row) in stripes(&running).into_iter().filter(|(id, row)| before.get(id) == Some(row)) {
            assert_eq!(fatal_loss(&row, &nodes, claimed), None, "{row:?} under {:?}", status.verdict());
            let profile = ProfileRow::require(&running.log.read_stale(), &row.profile()).unwrap();
            if profile.domain == Some(FailureDomain::Zone) {
                assert_eq!(fatal_loss(&row, &zones, 1), None, "{row:?} under {:?}", status.verdict());
            }
        }
        true
    }

    async fn read_without_a_node(&self) {
        let checked = async {
            while !self.check().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        self.world.within(REPAIR_TIMEOUT, "a healthy status is checked", Box::pin(checked)).await;
        self.world.random_machine().cut_power();
        sleep(POLL_INTERVAL).await;
        let running = self.world.members().find_map(|machine| machine.running()).unwrap();
        let elected = async { while running.log.read().await.is_err() {} };
        self.world.within(SERVE_TIMEOUT, "the others serve", elected).await;
        for number in self.objects.take() {
            let (status, read) = running.s3.send("GET", &format!("/{BUCKET}/{number}"), "", Bytes::new()).await;
            assert!(status == 200 && read == body(number), "object {number} cannot be read: {status}");
        }
    }
}

/// Sets the size of each disk of a machine, given the bytes that it uses.
fn set_capacity(machine: &Machine, capacity: impl Fn(u64) -> u64) {
    for disk in machine.all_disks() {
        // A disk without power reports no space. It keeps its size.
        let Ok(space) = disk.space(Path::new("/")) else { continue };
        disk.set_plan(FaultPlan { capacity_bytes: capacity(space.total_bytes - space.available_bytes), ..disk.plan() });
    }
}
