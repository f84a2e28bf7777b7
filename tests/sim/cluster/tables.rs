//! Clients race all operations of the Iceberg catalog on a few names, during random faults. Afterward, [`checker`] examines the
//! warehouse at every log index.

mod checker;
mod connection;
#[path = "../../../gateway/tests/s3/tables/documents.rs"]
mod documents;

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{BucketId, BucketName, LogIndex};
use cairn_metadata::query;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::{Operation, Outcome};
use cairn_tables::restore::Restore;
use futures::future::join_all;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use self::checker::Commit;
pub(super) use self::checker::Warehouse;
use self::connection::{Connection, Status};
use super::model::generator::Kind;
use super::model::request::Data;
use super::workload::REQUEST_TIMEOUT;
use super::{COOLDOWN, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, bootstrapped, run};
use crate::coverage;

pub const WAREHOUSE: &str = "lake";
const CLIENTS: usize = 6;
const PAUSE_MILLIS_MAX: u64 = 200;

/// The table names. There are only a few, so that operations collide.
const NAMES: [&str; 4] = ["a.x", "a.y", "b.x", "b.c.x"];

/// The window outlasts the simulation, because the checker reads the warehouse at every log index.
const HISTORY: HistorySettings = HistorySettings { window: 86_400, guaranteed: 86_400, limit: None, schedule: None };

#[derive(Debug, Clone, Copy)]
enum Action {
    CreateNamespace,
    DropNamespace,
    CreateTable,
    CreateStaged,
    CreateView,
    Append,
    Transaction,
    Rename,
    DropTable,
    DropView,
    DropAndPurge,
    Purge,
    RestoreTable,
    RestoreAll,
}

use Action::*;

#[rustfmt::skip]
const TABLE_WEIGHTS: &[(Action, u32)] = &[
    (CreateNamespace, 3), (DropNamespace, 3), (CreateTable, 3), (CreateStaged, 3), (CreateView, 1), (Append, 4), (Transaction, 6),
    (Rename, 3), (DropTable, 1), (DropView, 3), (DropAndPurge, 2), (Purge, 2), (RestoreTable, 2), (RestoreAll, 1),
];

/// The action weights for even seeds. Namespaces are then often empty, so dropping one races with adding to it.
#[rustfmt::skip]
const NAMESPACE_WEIGHTS: &[(Action, u32)] = &[
    (CreateNamespace, 6), (DropNamespace, 8), (CreateTable, 2), (CreateStaged, 1), (CreateView, 2), (Rename, 3), (DropTable, 6),
    (DropView, 6), (DropAndPurge, 2), (RestoreTable, 1),
];

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        let mix = world.draw_mix();
        world.machines.iter().for_each(|machine| machine.start());
        world.within(SERVE_TIMEOUT, "all serve at first", world.wait_until_serving()).await;
        let faults = async {
            Box::pin(world.inject_faults(&mix)).await;
            world.within(SERVE_TIMEOUT, "all serve after the faults", world.wait_until_serving()).await;
            world.until.set(Some(Instant::now() + COOLDOWN));
        };
        futures::join!(faults, run_and_check(world, create_warehouse(world).await, CLIENTS));
    };
    run(seed, 5, Some(bootstrapped(5)), scenario).0
}

/// Runs the clients until the world's deadline, checks the history, and returns the warehouse's final objects.
pub(super) async fn run_and_check(world: &World, bucket: BucketId, client_count: usize) -> Warehouse {
    let clients = Clients { world, commits: RefCell::default(), moments: RefCell::default() };
    join_all((0..client_count).map(|_| clients.run())).await;
    let commits = clients.commits.take();
    let checking = checker::check_every_index(world, bucket, &commits);
    world.within(REPAIR_TIMEOUT, "the history of the warehouse is read", Box::pin(checking)).await
}

pub(super) async fn create_warehouse(world: &World) -> BucketId {
    let node = world.machines[0].wait_until_running().await;
    assert_eq!(node.s3.send("PUT", &format!("/{WAREHOUSE}"), "", Bytes::new()).await.0, 200);
    let name = BucketName::new(WAREHOUSE).unwrap();
    let (bucket, _) = query::bucket_by_name(&node.log.read().await.unwrap(), &name).unwrap().unwrap();
    let configure = HistoryChange::Configure { from: None, to: Some(HISTORY), administrator: true };
    assert_eq!(node.log.propose(vec![Operation::History(bucket, configure)]).await.unwrap(), [Outcome::Done]);
    bucket
}

fn alias(index: LogIndex) -> String {
    format!("{WAREHOUSE}--{}-s3alias", query::Moment::Index(index))
}

/// The route of a name's namespace, and the name within it.
fn split(name: &str) -> (String, &str) {
    let (namespace, name) = name.rsplit_once('.').unwrap();
    (format!("namespaces/{}", namespace.replace('.', "%1F")), name)
}

fn table_route(name: &str) -> String {
    let (namespace, name) = split(name);
    format!("{namespace}/tables/{name}")
}

struct Clients<'a> {
    world: &'a World,
    /// The commit at position `n` adds the snapshot with id `n`.
    commits: RefCell<Vec<Commit>>,
    /// The log indexes to which the tables can be restored.
    moments: RefCell<Vec<LogIndex>>,
}

impl Clients<'_> {
    async fn run(&self) {
        let world = self.world;
        let weights = if world.env.seed.is_multiple_of(2) { NAMESPACE_WEIGHTS } else { TABLE_WEIGHTS };
        while world.until.get().is_none_or(|until| Instant::now() < until) {
            sleep(Duration::from_millis(world.draw(|rng| rng.random_range(1..PAUSE_MILLIS_MAX)))).await;
            let machine = world.random_machine();
            let Some(node) = machine.running() else { continue };
            let entropy = SeededEntropy::new(world.draw(|rng| rng.random()));
            let connection = Connection { s3: node.s3.clone(), clock: machine.clock.clone(), entropy };
            let action = world.draw(|rng| weights.choose_weighted(rng, |(_, weight)| *weight).unwrap().0);
            let names = world.draw(|rng| NAMES.sample_array(rng).unwrap());
            let result = tokio::select! {
                biased;
                () = node.power.wait_until_off() => None,
                result = timeout(REQUEST_TIMEOUT, Box::pin(self.perform(&connection, action, names))) => result.ok(),
            };
            let status = result.map(|result| result.map_or_else(|Status(status)| status, |()| 200));
            if status == Some(200) {
                self.moments.borrow_mut().push(node.metadata.status().applied_index);
            }
            coverage::feature_meets_faults(Kind::Tables);
            coverage::request(&format!("tables: {action:?}"), status);
            world.note(&format!("tables: {action:?} {names:?} -> {status:?}"));
        }
    }

    async fn perform(&self, connection: &Connection, action: Action, names: [&str; 2]) -> Result<(), Status> {
        let (namespace, name) = split(names[0]);
        let [id, other] = names.map(documents::identifier);
        let (method, route, document) = match action {
            CreateNamespace => ("POST", "namespaces".into(), Some(json!({"namespace": id["namespace"]}))),
            DropNamespace => ("DELETE", namespace, None),
            CreateTable => ("POST", format!("{namespace}/tables"), Some(documents::table(name))),
            CreateView => ("POST", format!("{namespace}/views"), Some(documents::view(name))),
            Rename => ("POST", "tables/rename".into(), Some(json!({"source": id, "destination": other}))),
            DropTable => ("DELETE", table_route(names[0]), None),
            DropView => ("DELETE", format!("{namespace}/views/{name}"), None),
            DropAndPurge => ("DELETE", table_route(names[0]) + "?purgeRequested=true", None),
            CreateStaged | Append => return self.commit(connection, action, &names[..1]).await,
            Transaction => return self.commit(connection, action, &names).await,
            Purge => return self.purge(connection).await,
            RestoreTable => return self.restore(connection, Some(names[0])).await,
            RestoreAll => return self.restore(connection, None).await,
        };
        connection.rest(method, &route, document).await.map(drop)
    }

    async fn commit(&self, connection: &Connection, action: Action, names: &[&str]) -> Result<(), Status> {
        let position = self.commits.borrow().len();
        self.commits.borrow_mut().push(Commit { tables: names.len(), status: None });
        let mut changes = Vec::new();
        for name in names {
            changes.push(prepare(connection, action, name, position as u64).await?);
        }
        let result = match names {
            [name] => connection.rest("POST", &table_route(name), changes.pop()).await,
            _ => connection.rest("POST", "transactions/commit", Some(json!({"table-changes": changes}))).await,
        };
        self.commits.borrow_mut()[position].status = Some(result.as_ref().map_or_else(|it| it.0, |_| 200));
        result.map(drop)
    }

    /// Purges a random dropped directory, like `cairn tables purge`. Its table may be in the middle of a create or a restore.
    async fn purge(&self, connection: &Connection) -> Result<(), Status> {
        let catalog = connection.catalog(WAREHOUSE);
        let dropped = catalog.dropped_directories().await?;
        catalog.purge(self.world.draw(|rng| dropped.choose(rng)).ok_or(Status(404))?, &|_| ()).await?;
        Ok(())
    }

    /// Restores to a random recent log index. A purge of the tables from that time may still be running.
    async fn restore(&self, connection: &Connection, name: Option<&str>) -> Result<(), Status> {
        let age = self.world.draw(|rng| rng.random_range(0..12));
        let past = alias(*self.moments.borrow().iter().nth_back(age).ok_or(Status(404))?);
        let overwritten = &Default::default();
        let restore = Restore { present: connection.catalog(WAREHOUSE), past: connection.catalog(&past), overwritten };
        let plan = restore.plan(name.map(|name| name.parse().unwrap()).as_ref()).await?;
        assert!(plan.skipped.is_empty(), "{past} is damaged: {:?}", plan.skipped);
        let failures = restore.execute(&plan, &|_| ()).await?;
        assert!(failures.iter().all(|it| matches!(it, cairn_tables::Error::NamespaceNotEmpty { .. })), "{failures:?}");
        Ok(())
    }
}

/// The contents of an Iceberg snapshot's file. They are too large to be stored inline, even if compressed.
fn snapshot_file() -> Bytes {
    Data(vec![(0, 100_000)]).bytes()
}

/// Writes the file of an Iceberg snapshot, and returns the table change that adds the snapshot.
async fn prepare(connection: &Connection, action: Action, name: &str, snapshot: u64) -> Result<Value, Status> {
    let is_staged = matches!(action, CreateStaged);
    let table = if is_staged {
        let (namespace, name) = split(name);
        let mut request = documents::table(name);
        request["stage-create"] = true.into();
        connection.rest("POST", &format!("{namespace}/tables"), Some(request)).await?
    } else {
        connection.rest("GET", &table_route(name), None).await?
    };
    let metadata = &table["metadata"];
    match connection.s3.send("PUT", &documents::manifest_list(metadata, snapshot), "", snapshot_file()).await.0 {
        200 if is_staged => Ok(documents::create_staged(name, metadata, snapshot)),
        200 => Ok(documents::append(name, metadata, snapshot)),
        status => Err(Status(status)),
    }
}
