//! Scripted failure scenarios that random fault injection is unlikely to produce.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::problem::Severity;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_harness::object_mix::MixRequest;
use cairn_journal::FileSystem as _;
use cairn_test_support::faulty_fs::{FaultPlan, SilentFault};
use cairn_test_support::simulated_network::Faults;
use tokio::time::{Instant, sleep};

use super::machine::{DRIVE, Machine, ip};
use super::model::wire::Call;
use super::{BUCKET, POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, bootstrapped, run, run_on};

const DAY_MS: i64 = 86_400_000;
const TEN_YEARS_MS: i64 = 10 * 365 * DAY_MS;

/// The leader's wall clock is briefly ten years ahead. When a machine is lost afterwards, re-encoding for the remaining
/// machines must start within seconds, not ten years later.
pub fn leader_clock_jump() {
    let scenario = async |world: &World| {
        let ahead = async {
            write_permanent_objects(world).await;
            let leader = leader(world).await;
            world.note(&format!("the wall clock of machine {} is ten years ahead", leader.number));
            leader.clock.jump(TEN_YEARS_MS);
            sleep(Duration::from_secs(5)).await;
            leader.clock.jump(-TEN_YEARS_MS);
            let gone = &world.machines[(leader.number + 1) % world.machines.len()];
            world.note(&format!("machine {} is gone", gone.number));
            gone.cut_power();
            let started = Instant::now();
            world
                .within(
                    REPAIR_TIMEOUT,
                    "the data is re-encoded for the remaining machines",
                    wait_until_reencoded(world, gone),
                )
                .await;
            world.note(&format!("re-encoded after {:?}", started.elapsed()));
            gone.start();
        };
        world.run_with_workload(ahead).await;
    };
    run_scenario(6, scenario);
}

/// Objects lose their tags one by one while a lifecycle rule for that tag starts. Some lose the tag after the lifecycle job has
/// read them and before it deletes them.
pub fn untagging_races_with_expiration() {
    const RULES: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Tag><Key>t</Key><Value>old</Value></Tag>\
        </Filter><Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>";
    let scenario = async |world: &World| {
        world.form().await;
        let s3 = &world.machines[0].wait_until_running().await.s3;
        let call = |method, number: u32, query| Call::new(method, format!("/{BUCKET}/{number}"), query, "");
        for number in 0..60 {
            assert_eq!(call("PUT", number, "").header("x-amz-tagging", Some("t=old")).send(s3).await.0, 200);
        }
        let delay = Duration::from_millis(50);
        world.env.network.set_faults(Faults { delay: delay..=delay, ..Faults::default() });
        assert_eq!(s3.send("PUT", &format!("/{BUCKET}"), "lifecycle=", RULES.into()).await.0, 200);
        let untag = async |number: u32| {
            sleep(delay * number).await;
            call("DELETE", number, "tagging=").send(s3).await.0
        };
        let statuses = futures::future::join_all((0..60).map(untag)).await;
        assert!(statuses.contains(&204) && statuses.contains(&404), "there was no race: {statuses:?}");
        for (number, _) in (0..).zip(statuses).filter(|(_, status)| *status == 204) {
            assert_eq!(call("GET", number, "").send(s3).await.0, 200, "object {number} has expired without its tag");
        }
    };
    run_scenario(5, scenario);
}

/// A rename is repeated through nodes whose wall clocks are a day ahead and a day behind. Both must find its idempotency token.
pub fn retry_through_wrong_clock() {
    let scenario = async |world: &World| {
        world.form().await;
        write_permanent_objects(world).await;
        let headers = [("x-amz-rename-source", "kept-0"), ("x-amz-client-token", "token")];
        let (method, path, query) = ("PUT", &format!("/{BUCKET}/renamed"), "renameObject=");
        for (machine, jump) in world.machines.iter().zip([0, DAY_MS, -DAY_MS]) {
            machine.clock.jump(jump);
            let rename = MixRequest { method, path, query, headers: &headers, body: Bytes::new(), key: None };
            let (status, _, body) = machine.wait_until_running().await.s3.request(rename).await;
            assert_eq!(status, 200, "after a jump of {jump} ms: {body:?}");
        }
    };
    run_scenario(5, scenario);
}

/// An encrypted object is rewritten without encryption while a write with `If-Match` is under way. The ETag matches throughout,
/// so the write must not fail with 412.
pub fn conditional_write_races_with_rewrite() {
    let scenario = async |world: &World| {
        world.form().await;
        let s3 = leader(world).await.wait_until_running().await.s3;
        let delay = Duration::from_millis(10);
        // Vary the delay. The two writes share ReadIndex rounds, so with a constant delay neither could overtake the other.
        world.env.network.set_faults(Faults { delay: delay / 10..=2 * delay, ..Faults::default() });
        let path = &format!("/{BUCKET}/raced");
        let put = async |headers: &[(&'static str, &str)]| {
            s3.request(MixRequest { method: "PUT", path, query: "", headers, body: "text".into(), key: None }).await
        };
        let mut statuses = BTreeSet::new();
        for head_start in 0..20 {
            let (_, encrypted, _) = put(&[("x-amz-server-side-encryption", "AES256")]).await;
            let condition = [("if-match", encrypted["etag"].to_str().unwrap())];
            let rewrite = async {
                sleep(delay / 2 * head_start).await;
                assert_eq!(put(&[]).await.0, 200);
            };
            statuses.insert(futures::join!(put(&condition), rewrite).0.0);
        }
        assert_eq!(statuses, BTreeSet::from([200, 409]));
    };
    run_scenario(5, scenario);
}

/// A follower's disk acknowledges writes that it has not stored, and loses power. Its log is then intact, but lacks entries that
/// it has acknowledged to the leader. The node must serve again without a new election.
pub fn follower_loses_log_tail() {
    let scenario = async |world: &World| {
        world.form().await;
        let leader = leader(world).await;
        let follower = &world.machines[(leader.number + 1) % world.machines.len()];
        (0..1_000).for_each(|_| follower.disk().corrupt_next(SilentFault::Lost, ".segment"));
        write_permanent_objects(world).await;
        sleep(POLL_INTERVAL).await;
        follower.cut_power();
        sleep(POLL_INTERVAL).await;
        follower.disk().stop_faults();
        // Add a network delay. Otherwise an endless retry loop would take no simulated time, and the timeout would never fire.
        let delay = Duration::from_millis(10);
        world.env.network.set_faults(Faults { delay: delay..=delay, ..Faults::default() });
        follower.start();
        world.within(SERVE_TIMEOUT, "the follower serves", world.wait_until_serving()).await;
        world.within(SERVE_TIMEOUT, "all have the same rows", world.wait_until_converged()).await;
    };
    run_scenario(5, scenario);
}

/// One bit flips in the record of the log's current epoch. The node must rejoin under a new id, as after any other damage to its log.
pub fn epoch_record_rots() {
    let scenario = async |world: &World| {
        world.form().await;
        let (machine, dir) = (&world.machines[1], Path::new(DRIVE).join("log"));
        machine.cut_power();
        sleep(POLL_INTERVAL).await;
        let (disk, mut records) = (machine.disk(), Vec::new());
        for path in disk.list(&dir).unwrap().iter().map(|entry| dir.join(&entry.name)) {
            let (file, mut front) = (disk.open(&path).unwrap(), [0; 81]);
            for offset in (0..file.len().unwrap().min(4 << 20) / 4096).map(|block| block * 4096) {
                file.read_exact_at(&mut front, offset).unwrap();
                // The record's name follows its 80-byte envelope, and begins with `e` for an epoch record.
                records.extend((front.starts_with(b"CAIRNREC") && front[80] == b'e').then(|| (path.clone(), offset)));
            }
        }
        let (path, offset) = records.last().expect("the log has an epoch record");
        disk.flip_bit(path, offset + 100, 0).unwrap();
        machine.start();
        world.within(SERVE_TIMEOUT, "the node rejoins", world.wait_until_serving()).await;
    };
    run_scenario(5, scenario);
}

/// One start reads zeros in place of the newest log segment, so the next start finds two diverging log histories.
pub fn log_segment_is_misread_once() {
    let scenario = async |world: &World| {
        world.form().await;
        let (machine, dir) = (&world.machines[1], Path::new(DRIVE).join("log"));
        let restart_after = async |change: &dyn Fn()| {
            machine.cut_power();
            sleep(POLL_INTERVAL).await;
            change();
            machine.start();
            world.within(SERVE_TIMEOUT, "the node serves", world.wait_until_serving()).await;
        };
        restart_after(&|| ()).await;
        let (disk, newest, hidden) = (machine.disk(), dir.join("0000000002.segment"), dir.join("hidden"));
        restart_after(&|| {
            disk.rename(&newest, &hidden).unwrap();
            disk.create(&newest).unwrap().write_all_vectored_at(&[vec![0; 8192].into()], 0).unwrap();
            disk.sync_dir(&dir).unwrap();
        })
        .await;
        let member = machine.wait_until_running().await.metadata.status().voter;
        restart_after(&|| disk.rename(&hidden, &newest).unwrap()).await;
        assert_ne!(machine.wait_until_running().await.metadata.status().voter, member, "neither history is complete");
    };
    run_scenario(5, scenario);
}

/// A voter does not return from a blackout, so gossip never lists it. The learner must take its place.
pub fn voter_is_lost_in_a_blackout() {
    let scenario = async |world: &World| {
        world.form().await;
        let lost = leader(world).await;
        let member = lost.wait_until_running().await.metadata.status().voter;
        lost.is_lost.set(true);
        world.machines.iter().for_each(|machine| machine.cut_power());
        sleep(POLL_INTERVAL).await;
        world.machines.iter().for_each(|machine| machine.start());
        let observer = world.members().next().unwrap();
        let replaced = wait_for_voters(observer, |voters| voters.len() == 5 && !voters.contains(&member));
        world.within(SERVE_TIMEOUT, "the voter is replaced", replaced).await;
    };
    run_scenario(6, scenario);
}

/// DeleteBucket finds a multipart upload in an otherwise empty bucket, while a client aborts that upload. The test repeats this
/// with different timings.
pub fn bucket_deletion_races_with_abort() {
    let scenario = async |world: &World| {
        world.form().await;
        let leader = leader(world).await;
        let near = leader.wait_until_running().await.s3;
        let far = world.machines[(leader.number + 1) % world.machines.len()].wait_until_running().await.s3;
        let delay = Duration::from_millis(10);
        world.env.network.set_faults(Faults { delay: delay..=delay, ..Faults::default() });
        for offset in (0..100).step_by(5).map(Duration::from_millis) {
            assert_eq!(near.send("PUT", "/raced", "", Bytes::new()).await.0, 200);
            let (_, created) = near.send("POST", "/raced/key", "uploads=", Bytes::new()).await;
            let created = String::from_utf8_lossy(&created);
            let upload = created.split_once("<UploadId>").and_then(|(_, rest)| rest.split_once('<')).unwrap().0;
            let abort = async {
                sleep(offset).await;
                near.send("DELETE", "/raced/key", &format!("uploadId={upload}"), Bytes::new()).await
            };
            let ((status, body), _) = futures::join!(far.send("DELETE", "/raced", "", Bytes::new()), abort);
            assert_eq!(status, 204, "with an abort after {offset:?}: {body:?}");
        }
    };
    run_scenario(5, scenario);
}

/// The leader is cut off while there is one voter too many, and so tries to remove a voter that it considers dead. The next
/// leader must not carry out that removal.
pub fn isolated_leader_plans_a_removal() {
    let scenario = async |world: &World| {
        world.form().await;
        let leader = leader(world).await;
        let running = leader.wait_until_running().await;
        let status = running.metadata.status();
        let others = || world.machines.iter().filter(|machine| machine.number != leader.number);
        // Switch off a voter first, so that the leader does not demote the extra voter that is promoted below.
        others().next().unwrap().cut_power();
        sleep(Duration::from_secs(7)).await;
        running.log.promote(status.members.iter().find(|it| !it.is_voter).unwrap().member).await.unwrap();
        others().for_each(|other| world.env.network.partition(ip(leader.number), ip(other.number)));
        // Switch the other nodes off, or they would remove the isolated leader, and it would never learn of its successor.
        others().for_each(|other| other.cut_power());
        sleep(Duration::from_secs(6)).await;
        // Start one machine later. Otherwise the new leader would demote the extra voter, and reject any other change meanwhile.
        let late = others().next_back().unwrap();
        others().filter(|other| other.number != late.number).for_each(|other| other.start());
        others().next().unwrap().wait_until_running().await.log.read().await.unwrap();
        world.env.network.heal();
        sleep(Duration::from_secs(3)).await;
        late.start();
        sleep(Duration::from_secs(20)).await;
        let now = others().next().unwrap().wait_until_running().await.metadata.status().members;
        for before in status.members.iter().filter(|it| it.member != status.voter) {
            assert!(now.iter().any(|it| it.member == before.member), "member {} was removed", before.member);
        }
        world.within(SERVE_TIMEOUT, "all serve again", world.wait_until_serving()).await;
    };
    run_scenario(6, scenario);
}

/// The leader crashes between the two entries that promote a fifth voter. The cluster must then survive the loss of any two.
pub fn promotion_is_interrupted() {
    let scenario = async |world: &World| {
        world.form().await;
        let leader = leader(world).await;
        let other = |distance: usize| &world.machines[(leader.number + distance) % world.machines.len()];
        let delay = Duration::from_millis(10);
        world.env.network.set_faults(Faults { delay: delay..=delay, ..Faults::default() });
        let member = other(1).wait_until_running().await.metadata.status().voter;
        leader.wait_until_running().await.log.demote(member).await.unwrap();
        // Wait for the demotion, and then for the voter reconciler to begin promoting the member again.
        for count in [4, 5] {
            world.within(SERVE_TIMEOUT, "the voters change", wait_for_voters(other(2), |it| it.len() == count)).await;
        }
        leader.cut_power();
        sleep(Duration::from_secs(5)).await;
        other(2).cut_power();
        sleep(POLL_INTERVAL).await;
        other(3).wait_until_running().await.log.read().await.expect("three of five voters are a quorum");
    };
    run_scenario(5, scenario);
}

/// All nodes are isolated for two minutes. The leader sees no session renewals and does not learn that it is deposed.
/// It must not expire the sessions.
pub fn quorum_outage() {
    let scenario = async |world: &World| {
        let alone = async {
            let before = sessions(world).await;
            world.note("all nodes are isolated");
            for one in 0..world.machines.len() {
                for other in 0..one {
                    world.env.network.partition(ip(one), ip(other));
                }
            }
            sleep(Duration::from_secs(120)).await;
            world.note("the network is healed");
            world.env.network.heal();
            world.within(SERVE_TIMEOUT, "all serve again", world.wait_until_serving()).await;
            // Wait longer than a session term, so that any expiry would have happened.
            sleep(Duration::from_secs(30)).await;
            assert_eq!(before, sessions(world).await, "all sessions must survive");
        };
        world.run_with_workload(alone).await;
    };
    run_scenario(5, scenario);
}

/// Two of six machines are off for 50 minutes while every disk is 80% full. Their drives are declared lost after 15
/// minutes, but re-encoding starts only after an hour. No data may move, no disk may fill up, and no repair is needed
/// when they return.
pub fn two_machine_outage() {
    let scenario = async |world: &World| {
        world.machines.iter().for_each(|machine| machine.start());
        world.within(SERVE_TIMEOUT, "all serve at first", world.wait_until_serving()).await;
        let s3 = world.machines[0].wait_until_running().await.s3;
        let body = Bytes::from(vec![7; 2 << 20]);
        for number in 0..24 {
            assert_eq!(s3.send("PUT", &format!("/{BUCKET}/kept-{number}"), "", body.clone()).await.0, 200);
        }
        let index = async || world.machines[0].wait_until_running().await.metadata.status().applied_index.0;
        world
            .within(
                REPAIR_TIMEOUT,
                "initial full redundancy",
                world.wait_until_redundant(index().await, &RefCell::default()),
            )
            .await;
        for machine in &world.machines {
            machine.plan(FaultPlan { capacity_bytes: machine.used_bytes() / 4 * 5, ..FaultPlan::default() });
        }
        let (left, off) = world.machines.split_at(4);
        let used: Vec<u64> = left.iter().map(|machine| machine.used_bytes()).collect();
        off[0].stop();
        off[1].cut_power();
        sleep(Duration::from_secs(50 * 60)).await;

        let moved = |status: &serde_json::Value| {
            let repair = &status["repair"];
            ["bytes_rebuilt", "stripes_reencoded", "failures"].map(|name| repair[name].as_u64().unwrap())
        };
        let status = world.status(&left[0].wait_until_running().await).await.unwrap();
        let lost = status["drives"].as_array().unwrap().iter().filter(|drive| drive["state"] == "lost");
        assert_eq!((lost.count(), &status["fully_redundant"]), (2, &false.into()), "{status:#}");
        assert_eq!(moved(&status), [0; 3], "{:#}", status["repair"]);
        for (machine, before) in left.iter().zip(used) {
            let now = machine.used_bytes();
            assert!(now <= before / 20 * 21, "machine {} has filled up from {before} to {now}", machine.number);
        }
        let s3 = left[0].wait_until_running().await.s3;
        assert_eq!(s3.send("PUT", &format!("/{BUCKET}/new"), "", body.slice(..300_000)).await.0, 200, "writes go on");

        off.iter().for_each(|machine| machine.start());
        let started = Instant::now();
        world.within(SERVE_TIMEOUT, "all serve again", world.wait_until_serving()).await;
        world
            .within(
                REPAIR_TIMEOUT,
                "full redundancy is restored",
                world.wait_until_redundant(index().await, &RefCell::default()),
            )
            .await;
        world.note(&format!("fully redundant after {:?}", started.elapsed()));
        assert_eq!(
            moved(&world.status(&left[0].wait_until_running().await).await.unwrap()),
            [0; 3],
            "no data needed repair"
        );
        for number in 0..24 {
            assert_eq!(
                s3.send("GET", &format!("/{BUCKET}/kept-{number}"), "", Bytes::new()).await,
                (200, body.clone())
            );
        }
    };
    run_on(6, (6, true), Some(bootstrapped(6)), scenario);
}

/// Two followers cannot reach each other.
pub fn broken_link() {
    let scenario = async |world: &World| {
        synchronize_clocks(world);
        world.form().await;
        write_permanent_objects(world).await;
        let leader = leader(world).await;
        let [one, other] = [1, 2].map(|distance| ip((leader.number + distance) % world.machines.len()));
        world.env.network.partition(one, other);
        world.within(SERVE_TIMEOUT, "the link is reported", wait_for_problems(world, &leader, &["link-broken"])).await;
        world.env.network.heal();
        world.within(SERVE_TIMEOUT, "the problem ends", wait_for_problems(world, &leader, &[])).await;
    };
    run(1, 5, None, scenario);
}

fn synchronize_clocks(world: &World) {
    let now_ms = world.machines[0].clock.without_offset_ms();
    for machine in &world.machines {
        machine.clock.set_offset(now_ms - machine.clock.without_offset_ms());
    }
}

/// Each day has a few minutes in which a client replaces its objects. The rest of the day is skipped, as if the machines slept.
pub fn healthy_month() {
    const STEPS: u32 = 12;
    const STEP: Duration = Duration::from_secs(10);
    let scenario = async |world: &World| {
        synchronize_clocks(world);
        world.form().await;
        for day in 0..30 {
            for machine in &world.machines {
                // After the skip, every session has expired. An alert would be sent after a minute.
                let woken = wait_for_problems(world, machine, &[]);
                world.within(Duration::from_secs(50), "the machines have woken", woken).await;
            }
            for (step, machine) in (0..STEPS).zip(world.machines.iter().cycle()) {
                let (s3, path) = (machine.wait_until_running().await.s3, format!("/{BUCKET}/{step}"));
                // One day has a burst of much larger objects.
                let size = if day == 10 { 1_000_000 } else { 1_000 + 10_000 * step as usize };
                assert_eq!(s3.send("PUT", &path, "", vec![day; size].into()).await.0, 200);
                sleep(STEP).await;
                assert_eq!(problems(world, machine).await.unwrap(), [""; 0], "on day {day}");
            }
            tokio::time::advance(Duration::from_millis(DAY_MS as u64).saturating_sub(STEP * STEPS)).await;
            synchronize_clocks(world);
        }
    };
    run_on(1, (5, true), None, scenario);
}

/// The names of the problems that a machine reports, except for the hints.
async fn problems(world: &World, machine: &Machine) -> Option<Vec<String>> {
    let status = world.status(&machine.wait_until_running().await).await?;
    let problems = serde_json::from_value::<ClusterStatus>(status).unwrap().problems().into_iter();
    Some(problems.filter(|problem| problem.severity > Severity::Hint).map(|problem| problem.name).collect())
}

async fn wait_for_problems(world: &World, machine: &Machine, expected: &[&str]) {
    loop {
        let found = problems(world, machine).await;
        if found.as_ref().is_some_and(|found| found == expected) {
            return;
        }
        eprintln!("machine {} reports {found:?}", machine.number);
        sleep(Duration::from_secs(1)).await;
    }
}

fn run_scenario(machines: usize, scenario: impl AsyncFnOnce(&World)) {
    run(machines as u64, machines, Some(bootstrapped(machines)), scenario);
}

/// Writes objects that the workload never overwrites, so that their stripes stay live.
async fn write_permanent_objects(world: &World) {
    let body = Bytes::from(vec![7; 300_000]);
    let s3 = world.machines[0].wait_until_running().await.s3;
    for number in 0..4 {
        let (status, _) = s3.send("PUT", &format!("/{BUCKET}/kept-{number}"), "", body.clone()).await;
        assert_eq!(status, 200, "no fault was injected yet");
    }
}

async fn leader(world: &World) -> Rc<Machine> {
    loop {
        for machine in &world.machines {
            let status = machine.wait_until_running().await.metadata.status();
            if status.leader == Some(status.voter) {
                return machine.clone();
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_voters(observer: &Machine, is_done: impl Fn(Vec<u64>) -> bool) {
    loop {
        let members = observer.wait_until_running().await.metadata.status().members;
        if is_done(members.iter().filter(|it| it.is_voter).map(|it| it.member).collect()) {
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
}

async fn sessions(world: &World) -> Vec<cairn_core::SessionId> {
    let mut sessions = Vec::new();
    for machine in &world.machines {
        sessions.push(machine.wait_until_running().await.log.session());
    }
    sessions
}

/// Waits until the repair leader reports full redundancy without the lost machine.
async fn wait_until_reencoded(world: &World, gone: &Machine) {
    let observer = &world.machines[(gone.number + 1) % world.machines.len()];
    let before = observer.wait_until_running().await.metadata.status().applied_index.0;
    loop {
        let status = world.status(&observer.wait_until_running().await).await.unwrap_or_default();
        let counted = status["data"]["as_of_index"].as_u64().is_some_and(|counted| counted > before);
        let lost =
            status["drives"].as_array().is_some_and(|drives| drives.iter().any(|drive| drive["state"] == "lost"));
        if counted && lost && cairn_harness::cluster::is_rebuilt(&status) {
            assert_ne!(status["data"]["stripes_narrow"], 0, "some stripes must have been narrowed");
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
