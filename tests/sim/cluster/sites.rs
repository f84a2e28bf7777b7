//! A cluster of six machines in three zones that are 40 ms apart.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::object_mix::MixRequest;
use cairn_journal::FileSystem;
use cairn_node::config::credentials::Credentials;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::profile::ProfileId;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::machine::{DRIVE, ip};
use super::model::wire::document;
use super::{BUCKET, POLL_INTERVAL, REPAIR_TIMEOUT, World, bootstrapped, run};
use crate::client::Client;

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Machine `n` is in zone `n % 3`.
const ZONES: [&str; 3] = ["east", "west", "north"];
const MACHINES: usize = 6;

fn links_between_zones() -> impl Iterator<Item = (usize, usize)> {
    (0..MACHINES).flat_map(|from| (0..MACHINES).map(move |to| (from, to))).filter(|(from, to)| from % 3 != to % 3)
}

async fn client(world: &World, machine: usize) -> Client {
    world.machines[machine].wait_until_running().await.s3
}

async fn admin(s3: &Client, path: &str, request: Value) -> Value {
    let (status, body) = s3.send("POST", &format!("/.cairn/v1/{path}"), "", request.to_string().into()).await;
    assert!(status < 300, "{path}: {body:?}");
    serde_json::from_slice(&body).unwrap()
}

/// Waits until the only leader is in `zone`, and returns the number of its machine.
async fn wait_for_leader_in(world: &World, zone: usize) -> usize {
    let leads = |machine: &usize| {
        let status = world.machines[*machine].running().map(|running| running.metadata.status());
        status.is_some_and(|status| status.leader == Some(status.voter))
    };
    let waiting = async {
        loop {
            sleep(POLL_INTERVAL).await;
            match (0..MACHINES).filter(leads).collect::<Vec<_>>()[..] {
                [leader] if leader % 3 == zone => return leader,
                _ => {}
            }
        }
    };
    world.within(REPAIR_TIMEOUT, "the leader is in its preferred zone", waiting).await
}

/// Spreads the cluster over the zones, and returns the leader once it is in the preferred one.
async fn spread(world: &World, preferred: usize) -> usize {
    world.form().await;
    let s3 = client(world, 0).await;
    for machine in 0..MACHINES {
        admin(&s3, "nodes/zone", json!({"node": format!("{}:7000", ip(machine)), "zone": ZONES[machine % 3]})).await;
    }
    admin(&s3, "nodes/leader-zone", json!({"zone": ZONES[preferred]})).await;
    // Enable default encryption, because a node with master keys skips the ReadIndex before a PUT only if the PUT is encrypted.
    let encryption = document("encryption").replace('$', "AES256");
    assert_eq!(s3.send("PUT", &format!("/{BUCKET}"), "encryption=", encryption.into()).await.0, 200);
    links_between_zones().for_each(|(from, to)| world.env.network.set_latency(ip(from), ip(to), ROUND_TRIP / 2));
    wait_for_leader_in(world, preferred).await
}

/// The shortest and the median time of a request, in round trips between zones.
async fn round_trips(s3: &Client, method: &str, class: &str, bytes: usize) -> [f64; 2] {
    let mut times = Vec::new();
    for key in 0..15 {
        let path = &format!("/{BUCKET}/{class}-{bytes}-{key}");
        let class = [("x-amz-storage-class", class)];
        let (headers, body) =
            if method == "PUT" { (&class[..], vec![7; bytes].into()) } else { (&[][..], Bytes::new()) };
        let started = Instant::now();
        let (status, _, body) = s3.request(MixRequest { method, path, query: "", headers, body, key: None }).await;
        assert!(status == 200 && (method == "PUT" || body == vec![7; bytes]), "{method} {path}: {status}");
        times.push(started.elapsed());
        // With equal pauses, every request can meet the same phase of the heartbeats.
        sleep(Duration::from_millis(37 + 11 * key)).await;
    }
    times.sort_unstable();
    [times[0], times[times.len() / 2]].map(|time| time.div_duration_f64(ROUND_TRIP))
}

/// Checks the table in docs/how-to/three-sites.md.
pub fn latencies() {
    let scenario = async |world: &World| {
        let leader = spread(world, 1).await;
        let copies = ProfileChange::Put {
            id: ProfileId(9),
            class: "COPIES".into(),
            geometry: "1+2".parse().unwrap(),
            from: None,
            allow_lower_redundancy: false,
            domain: None,
        };
        world.machines[leader].wait_until_running().await.log.propose(vec![Operation::Profile(copies)]).await.unwrap();
        let (near, far) = (client(world, (leader + 3) % MACHINES).await, client(world, 2).await);
        let table = [
            ("PUT", "STANDARD", 4096, [1.0, 2.0]),
            // A PUT to this storage class also needs a ReadIndex request to the leader.
            ("PUT", "STANDARD_IA", 4096, [2.0, 4.0]),
            ("PUT", "STANDARD", 70_000, [2.0, 3.0]),
            ("GET", "STANDARD", 70_000, [2.0, 3.0]),
            ("PUT", "STANDARD", (1 << 20) + 1, [3.0, 5.0]),
            ("PUT", "COPIES", 70_000, [3.0, 5.0]),
            ("GET", "COPIES", 70_000, [1.0, 2.0]),
        ];
        let mut measured = Vec::new();
        let mut far_medians = Vec::new();
        for (method, class, bytes, _) in table {
            let times = [round_trips(&near, method, class, bytes).await, round_trips(&far, method, class, bytes).await];
            println!("{method} of {bytes} bytes, {class}: {times:.2?} round trips");
            // Round down, because the table counts only whole round trips. A chunk that exceeds the connection's window adds half
            // of one.
            measured.push((method, class, bytes, times.map(|[shortest, _]| shortest.floor())));
            // The median may be higher, because a request may wait for a call that background work has in flight.
            let [[near_shortest, near_median], [far_shortest, far_median]] = times;
            assert!(near_median <= near_shortest + 1.0 && far_median <= far_shortest + 2.0);
            far_medians.push(far_median);
        }
        assert_eq!(measured, table);
        assert!(far_medians[0] <= 0.7 * far_medians[1]);
    };
    run(1, MACHINES, Some(bootstrapped(MACHINES)), scenario);
}

/// Leadership must not move to the preferred zone while some nodes cannot reach that zone.
pub fn preferred_zone_with_a_broken_link() {
    let scenario = async |world: &World| {
        let leader = spread(world, 0).await;
        for (from, to) in links_between_zones().filter(|(from, to)| (from % 3, to % 3) == (1, 2)) {
            world.env.network.partition(ip(from), ip(to));
        }
        admin(&client(world, leader).await, "nodes/leader-zone", json!({"zone": ZONES[1]})).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(client(world, 2).await.send("HEAD", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
        for machine in 0..3 {
            let status = world.status(&world.machines[machine].wait_until_running().await).await.unwrap();
            let verdict = &status["verdict"];
            // Unlike gossip, the simulation relays no heartbeats, so the nodes at the two ends of the broken link report each
            // other as down.
            let kind = if machine == 0 { "broken_link" } else { "node_down" };
            assert!(verdict["findings"].as_array().unwrap().iter().any(|it| it["kind"] == kind), "{verdict}");
            assert_eq!(verdict["metadata"]["zones"], 0, "without the leader's zone, the others form no quorum");
        }
        world.env.network.heal();
        wait_for_leader_in(world, 1).await;
    };
    run(3, MACHINES, Some(bootstrapped(MACHINES)), scenario);
}

const LIFECYCLE: &str = "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>20000</Days></Expiration>\
    </Rule></LifecycleConfiguration>";

const SECRET: &[u8] = b"top secret";

fn has_secret(disk: &dyn FileSystem, dir: &Path) -> bool {
    disk.list(dir).unwrap().into_iter().any(|entry| {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            return has_secret(disk, &path);
        }
        let file = disk.open_read_only(&path).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        memchr::memmem::find(&bytes, SECRET).is_some()
    })
}

/// Creates a user who may read and write the bucket of the same name.
async fn add_bucket_user(s3: &Client, name: &str) -> Credentials {
    let changes = json!([{"grant": {"bucket": name, "access": "read-write"}}, {"add_key": {}}]);
    let created = admin(s3, "identities", json!({"kind": "user", "name": name, "changes": changes})).await;
    let field = |name: &str| created["key"][name].as_str().unwrap().to_owned();
    Credentials { access_key: field("access_key"), secret_key: field("secret_key") }
}

/// A node that has not yet received a metadata change must handle a PUT as if it had.
pub fn stale_rows_decide_no_put() {
    let scenario = async |world: &World| {
        let leader = spread(world, 0).await;
        let (current, lagging) = (client(world, leader).await, client(world, 1).await);
        let configure = async |method, path: &str, query, body: String| {
            assert!(current.send(method, path, query, body.into()).await.0 < 300, "{method} {path}?{query}");
        };
        let fall_behind = async || {
            assert_eq!(lagging.send("HEAD", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
            world.env.network.block(ip(leader), ip(1));
        };
        for bytes in [0, 10, 100_000] {
            let name = format!("sites-{bytes}");
            let (bucket, path, body) = (&format!("/{name}"), &format!("/{name}/key"), Bytes::from(vec![7; bytes]));
            let put_with = async |s3: &Client, headers: &[(&str, &str)], body: &Bytes| {
                let heal = async {
                    sleep(ROUND_TRIP).await;
                    world.env.network.heal();
                };
                let request = MixRequest { method: "PUT", path, query: "", headers, body: body.clone(), key: None };
                let ((status, headers, _), ()) = futures::join!(s3.request(request), heal);
                let (found, stored_headers, stored) = current.exchange("GET", path, "", Bytes::new()).await;
                if status == 200 {
                    assert!(stored == body && stored_headers["etag"] == headers["etag"]);
                    configure("DELETE", path, "", String::new()).await;
                } else {
                    assert_eq!(found, 404);
                }
                (status, headers, stored_headers)
            };
            let put = async |s3: &Client| put_with(s3, &[("x-amz-server-side-encryption", "AES256")], &body).await;

            fall_behind().await;
            configure("PUT", bucket, "", String::new()).await;
            assert_eq!(put(&lagging).await.0, 200, "a new bucket");

            fall_behind().await;
            configure("PUT", bucket, "encryption=", document("encryption").replace('$', "AES256")).await;
            let secret = Bytes::from(SECRET.repeat(bytes / 10));
            assert!(put_with(&lagging, &[], &secret).await.2.contains_key("x-amz-server-side-encryption"));
            assert!(
                !has_secret(&*world.machines[leader].disk().shared(), Path::new(DRIVE)),
                "plaintext has reached a drive"
            );

            fall_behind().await;
            configure("PUT", bucket, "lifecycle=", LIFECYCLE.to_owned()).await;
            assert!(put(&lagging).await.1.contains_key("x-amz-expiration"));

            fall_behind().await;
            configure("DELETE", bucket, "", String::new()).await;
            configure("PUT", bucket, "", String::new()).await;
            let (status, _, stored) = put_with(&lagging, &[], &body).await;
            assert!(status == 200 && !stored.contains_key("x-amz-server-side-encryption"), "a recreated bucket");

            let user = Client { credentials: add_bucket_user(&current, &name).await, ..lagging.clone() };
            let statement = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": format!("arn:aws:s3:::{name}/*")});
            fall_behind().await;
            configure("PUT", bucket, "policy=", json!({"Version": "2012-10-17", "Statement": [statement]}).to_string())
                .await;
            assert_eq!(put(&user).await.0, 403, "a new policy");

            fall_behind().await;
            configure("DELETE", bucket, "policy=", String::new()).await;
            assert_eq!(put(&user).await.0, 200, "a deleted policy");

            fall_behind().await;
            admin(&current, "identities/remove", json!({"kind": "user", "name": name})).await;
            assert_eq!(put(&user).await.0, 403, "a removed user");

            fall_behind().await;
            configure("DELETE", bucket, "", String::new()).await;
            assert_eq!(put(&lagging).await.0, 404, "a deleted bucket");
        }
    };
    run(2, MACHINES, Some(bootstrapped(MACHINES)), scenario);
}

/// A node that has not yet received the changes to an access key must authenticate requests as if it had.
pub fn stale_rows_refuse_no_key() {
    let scenario = async |world: &World| {
        // Synchronize the clocks, because each node compares a key's expiry time with its own clock.
        world.machines.iter().for_each(|machine| machine.clock.set_offset(0));
        let leader = spread(world, 0).await;
        let (current, lagging) = (client(world, leader).await, client(world, 1).await);
        let import = async |secret: &str, expires_ms: Option<u64>| {
            let key = json!({"access_key": "app", "secret_key": secret, "expires_ms": expires_ms});
            let request = json!({"kind": "user", "name": "app", "changes": [{"import_key": key}]});
            admin(&current, "identities/change", request).await;
        };
        let change =
            async |action| admin(&current, "keys/change", json!({"access_key": "app", "action": action})).await;
        let fall_behind = async || {
            assert_eq!(lagging.send("HEAD", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
            world.env.network.block(ip(leader), ip(1));
        };
        let send = async |method, secret: &str| {
            let credentials = Credentials { access_key: "app".into(), secret_key: secret.into() };
            let user = Client { credentials, ..lagging.clone() };
            let body = Bytes::from(if method == "PUT" { "data" } else { "" });
            let heal = async {
                sleep(ROUND_TRIP).await;
                world.env.network.heal();
            };
            let path = format!("/{BUCKET}/key");
            futures::join!(user.send(method, &path, "", body), heal).0.0
        };
        let grant = json!({"grant": {"bucket": BUCKET, "access": "read-write"}});
        admin(&current, "identities", json!({"kind": "user", "name": "app", "changes": [grant]})).await;
        assert_eq!(current.send("PUT", &format!("/{BUCKET}/key"), "", "data".into()).await.0, 200);
        let mut wrong = Vec::new();
        for method in ["PUT", "GET"] {
            let mut expect =
                |case, status: u16, expected| wrong.extend((status != expected).then_some((method, case, status)));
            import("first secret", None).await;
            fall_behind().await;
            change("disable").await;
            change("enable").await;
            expect("enabled again", send(method, "first secret").await, 200);

            fall_behind().await;
            import("second secret", None).await;
            expect("the new secret", send(method, "second secret").await, 200);

            fall_behind().await;
            import("third secret", None).await;
            expect("the old secret", send(method, "second secret").await, 403);

            let status = world.status(&world.machines[leader].wait_until_running().await).await.unwrap();
            let now_ms = status["as_of_ms"].as_u64().unwrap();
            fall_behind().await;
            import("third secret", Some(now_ms + 5_000)).await;
            expect("a new expiry time", send(method, "third secret").await, 200);

            sleep(Duration::from_secs(6)).await;
            expect("expired", send(method, "third secret").await, 403);
            fall_behind().await;
            import("third secret", Some(now_ms + 3_600_000)).await;
            expect("extended after its expiry", send(method, "third secret").await, 200);

            fall_behind().await;
            change("disable").await;
            expect("disabled", send(method, "third secret").await, 403);
            change("remove").await;
        }
        assert_eq!(wrong, []);
    };
    run(4, MACHINES, Some(bootstrapped(MACHINES)), scenario);
}

/// A lagging node without a default key must not store plaintext in a bucket whose default encryption it has not yet received.
pub fn stale_rows_let_no_plaintext_through_without_a_default_key() {
    let scenario = async |world: &World| {
        world.machines[1].has_key_file.set(false);
        let leader = spread(world, 0).await;
        let (current, lagging) = (client(world, leader).await, client(world, 1).await);
        assert_eq!(current.send("PUT", "/late", "", Bytes::new()).await.0, 200);
        assert_eq!(lagging.send("HEAD", "/late", "", Bytes::new()).await.0, 200);
        world.env.network.block(ip(leader), ip(1));
        let encryption = document("encryption").replace('$', "AES256");
        assert_eq!(current.send("PUT", "/late", "encryption=", encryption.into()).await.0, 200);
        let heal = async {
            sleep(ROUND_TRIP).await;
            world.env.network.heal();
        };
        let ((status, _), ()) =
            futures::join!(lagging.send("PUT", "/late/key", "", SECRET.repeat(10_000).into()), heal);
        assert_eq!(status, 501);
        for machine in &world.machines {
            assert!(!has_secret(&*machine.disk().shared(), Path::new(DRIVE)), "plaintext has reached a drive");
        }
    };
    run(2, MACHINES, Some(bootstrapped(MACHINES)), scenario);
}

/// Cuts off zones, or the link between two, under the whole workload. The leader returns to its zone afterwards.
pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        let preferred = world.draw(|rng| rng.random_range(0..3));
        spread(world, preferred).await;
        let partitions = async {
            for zone in [preferred, world.draw(|rng| rng.random_range(0..3))] {
                // If `reachable` equals `zone`, the zone is cut off from both others.
                let reachable = world.draw(|rng| rng.random_range(0..3));
                world.note(&format!("zone {} reaches only {}", ZONES[zone], ZONES[reachable]));
                for (from, to) in links_between_zones().filter(|(from, to)| from % 3 == zone && to % 3 != reachable) {
                    world.env.network.partition(ip(from), ip(to));
                }
                sleep(Duration::from_millis(world.draw(|rng| rng.random_range(500..12_000)))).await;
                world.env.network.heal();
                sleep(Duration::from_secs(3)).await;
            }
            wait_for_leader_in(world, preferred).await;
        };
        world.run_with_workload(partitions).await;
    };
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), scenario).0
}
