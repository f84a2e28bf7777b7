//! A client that creates users and removes them again. Every node must accept a key once its creation is acknowledged, and refuse it
//! once its removal is.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cairn_node::config::credentials::Credentials;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::machine::Machine;
use super::trace::Trace;
use super::workload::{BUCKET, REQUEST_TIMEOUT};
use crate::client::Client;
use crate::coverage;

const PAUSE: Duration = Duration::from_millis(700);

/// Sends a request to a random machine, as root unless a key is given. Returns `None` if the outcome is unknown.
async fn send(
    (machines, rng): (&[Rc<Machine>], &mut StdRng),
    key: Option<&Credentials>,
    (method, path): (&str, &str),
    body: Bytes,
) -> Option<(u16, Bytes)> {
    let running = machines.choose(rng).unwrap().running()?;
    let client = Client { credentials: key.unwrap_or(&running.s3.credentials).clone(), ..running.s3.clone() };
    let request = Box::pin(client.send(method, path, "", body));
    let response = tokio::select! {
        biased;
        () = running.power.wait_until_off() => None,
        reply = timeout(REQUEST_TIMEOUT, request) => reply.ok().filter(|(status, _)| *status < 500),
    };
    coverage::request(&format!("identity: {method} {path}"), response.as_ref().map(|(status, _)| *status));
    response
}

pub async fn run_client(machines: &[Rc<Machine>], mut rng: StdRng, until: &Cell<Option<Instant>>, trace: &Trace) {
    let bucket = format!("/{BUCKET}");
    for number in 0.. {
        sleep(PAUSE).await;
        if until.get().is_some_and(|until| Instant::now() >= until) {
            return;
        }
        let (name, grant) = (format!("user{number}"), json!({"grant": {"bucket": BUCKET, "access": "read-only"}}));
        let create = json!({"kind": "user", "name": name, "changes": [grant, {"add_key": {}}]}).to_string();
        let created = send((machines, &mut rng), None, ("POST", "/.cairn/v1/identities"), create.into()).await;
        let Some((status, body)) = created else { continue };
        assert_eq!(status, 201, "{body:?}");
        let created: Value = serde_json::from_slice(&body).unwrap();
        let field = |name: &str| created["key"][name].as_str().unwrap().to_owned();
        let key = Credentials { access_key: field("access_key"), secret_key: field("secret_key") };

        // The bucket may not have been created yet.
        let before = send((machines, &mut rng), Some(&key), ("GET", &bucket), Bytes::new()).await;
        assert!(matches!(before, None | Some((200 | 404, _))), "the key of {name} is refused: {before:?}");
        let remove = json!({"kind": "user", "name": name}).to_string();
        let removed = send((machines, &mut rng), None, ("POST", "/.cairn/v1/identities/remove"), remove.into()).await;
        let Some((status, body)) = removed else { continue };
        assert_eq!(status, 200, "{body:?}");
        let after = send((machines, &mut rng), Some(&key), ("GET", &bucket), Bytes::new()).await;
        assert!(matches!(after, None | Some((403, _))), "the key of {name} outlives its user: {after:?}");
        trace.note(&format!("{name} was created and removed"));
    }
}
