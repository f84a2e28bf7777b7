//! A standalone server as the standby of the simulated cluster, which it reaches through the unreliable remote network.

use cairn_admin_api::api::standby::StandbyRole;
use cairn_core::Clock;
use cairn_state_machine::rows::clock::ClockRow;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World};
use crate::client::Client;
use crate::pair::site::{Site, admin, assert_same_contents, contents, invite, wait_for_sync};

pub(super) async fn pair(world: &World) -> Site {
    let mut site = Site::new(world.env.seed, 3, world.remote_site.standby.clone(), world.remote_site.clone());
    site.start().await;
    let new_token = async || invite(&world.machines[0].wait_until_running().await.s3).await["token"].clone();
    let follow = async {
        let mut request = json!({ "token": new_token().await, "keep_seconds": world.env.seed % 2 * 3600 });
        while let Err(error) = admin(&site.own(), "standby/follow", request.clone()).await {
            world.note(&format!("standby/follow: {error}"));
            // The token expires at a node whose clock is hours ahead or behind.
            if error.contains("more than an hour old") {
                synchronize_clocks(world).await;
                request["token"] = new_token().await;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    world.within(REPAIR_TIMEOUT, "standby/follow", Box::pin(follow)).await;
    site.key = site.site_key();
    site
}

async fn succeed(world: &World, site: &Site, path: &str, request: Value) {
    let repeat = async {
        while let Err(error) = admin(&site.own(), path, request.clone()).await {
            world.note(&format!("{path}: {error}"));
            if error.contains("time is uncertain") {
                synchronize_clocks(world).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    world.within(REPAIR_TIMEOUT, path, repeat).await;
}

/// Advances all clocks to the latest of them, or to the log's date. Faults can leave them a day apart, which prevents a switch.
pub(super) async fn synchronize_clocks(world: &World) {
    let date = world.machines[0].wait_until_running().await.log.applied_time();
    let clocks = || world.machines.iter().map(|machine| &machine.clock);
    let latest = clocks().map(|clock| clock.wall()).fold(date, Ord::max);
    clocks().for_each(|clock| clock.jump(i64::try_from(latest.0 - clock.wall().0).unwrap()));
}

/// Compares the standby with the cluster, whose objects the caller has already compared with the model.
pub(super) async fn compare(world: &World, site: Option<Site>, switches_first: bool) {
    let mut site = match site {
        Some(site) => site,
        None => pair(world).await,
    };
    // If a recovery has rolled the cluster back, the standby is fenced and must be told to follow again.
    if site.status().await.role == StandbyRole::Fenced {
        succeed(world, &site, "standby/follow", json!({})).await;
    }
    wait_for_sync(&site.own()).await;
    let cluster = world.machines[0].wait_until_running().await;
    // Lifecycle rules would change the buckets during the comparison.
    for client in [&cluster.s3, &site.own()] {
        admin(client, "jobs/pause", json!({ "name": "expiration" })).await.unwrap();
    }
    if switches_first {
        succeed(world, &site, "standby/promote", json!({})).await;
    }
    let standby = Client { credentials: cluster.s3.credentials.clone(), ..site.own() };
    let corrections = async || ClockRow::read(&cluster.log.read().await.unwrap()).unwrap().corrections;
    // A correction of the dates extends locks, which is a change that the standby must receive first.
    let read_both = async {
        loop {
            let before = corrections().await;
            wait_for_sync(&site.own()).await;
            let both = (contents(&cluster.s3).await, contents(&standby).await);
            if corrections().await == before {
                return both;
            }
        }
    };
    let (at_cluster, at_standby) = world.within(2 * REPAIR_TIMEOUT, "both sites are read", Box::pin(read_both)).await;
    assert_same_contents(&at_cluster, &at_standby);
    assert_eq!(admin(&cluster.s3, "standby", Value::Null).await.unwrap()["unsent"], json!([]));
    super::features::audit(world).await;
    site.audit();
    site.cut_power().await;
}
