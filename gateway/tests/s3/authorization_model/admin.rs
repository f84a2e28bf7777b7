//! Random requests to the admin APIs. The IAM action that each endpoint requires is read from the API reference.

use serde_json::{Value, json};

use super::generate::Generator;
use super::reference::action;
use super::wire::document;
use super::world::{ACCOUNTS, AdminCall, BUCKETS, HOLDERS, PROVIDER, Place, Request, World};

const REFERENCE_PAGE: &str = include_str!("../../../../docs/reference/admin-api.md");

/// The operations on identities.
const IDENTITY_OPERATIONS: &str =
    "PutPolicy AttachPolicy AddUserToGroup UpdateAssumeRolePolicy UpdateAccessKey RevokeSessions
    RevokeOpenIDConnectProviderSessions GetOpenIDConnectProvider ListAccessKeys CreateAccessKey";

/// A parameter that stops a request after its authorization, so that no node is drained and no secret is rotated.
const UNKNOWN_PARAMETER: &str = "no_such_parameter";

/// The method, the path and the action of each endpoint that has a `cairn:` action.
fn documented_endpoints() -> impl Iterator<Item = [&'static str; 3]> {
    REFERENCE_PAGE.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| `")?.split('|').map(|cell| cell.trim().trim_matches('`'));
        Some([cells.next()?, cells.next()?, cells.next().filter(|action| action.starts_with("cairn:"))?])
    })
}

impl Generator {
    pub fn cluster_request(&self, base: Request) -> Option<Request> {
        let endpoints =
            documented_endpoints().filter(|[_, path, _]| !path.starts_with("history/") && !path.starts_with("usage/"));
        let [method, path, action] = self.pick(endpoints)?;
        let parameters = json!({UNKNOWN_PARAMETER: "1"});
        let mut call = AdminCall { method, path, action: action.into(), parameters };
        if self.one_in(10) {
            let path = "/minio/admin/v3/info";
            call = AdminCall { method: "GET", path, action: "cairn:GetStatus".into(), parameters: json!({}) };
        }
        Some(Request { admin: Some(call), place: Place::default(), account: 0, ..base })
    }

    /// A random request to a history endpoint. It never changes an object: a rewind or a restore is limited to a prefix without
    /// keys, and a fork names a bucket that already exists.
    pub fn history_request(&self, base: Request) -> Option<Request> {
        let is_on_live_bucket =
            |path: &str| path.starts_with("history/") && !matches!(path, "history/deleted" | "history/undelete");
        let [method, path, action] = self.pick(documented_endpoints().filter(|it| is_on_live_bucket(it[1])))?;
        let prefix = self.word(if method == "POST" { "ann/none red/none" } else { "ann/ bob/a red/" });
        let mut parameters = match (method, &path["history/".len()..]) {
            ("POST", "settings") => json!({"settings": {"window_seconds": 3600}}),
            ("POST", "snapshots" | "snapshots/remove") => json!({"name": "new"}),
            (_, "moment") => json!({"at": "old"}),
            (_, "diff") => json!({"from": "old", "prefix": prefix}),
            (_, "activity" | "deleted-objects") => json!({"prefix": prefix}),
            (_, "rewind" | "restore") => json!({"to": "old", "prefix": prefix}),
            (_, "fork") => json!({"name": BUCKETS[1 - base.place.bucket]}),
            _ => json!({}),
        };
        parameters["bucket"] = json!(BUCKETS[base.place.bucket]);
        Some(Request {
            prefix: parameters.get("prefix").map(|_| prefix),
            admin: Some(AdminCall { method, path, action: action.into(), parameters }),
            place: Place { key: None, ..base.place.clone() },
            ..base
        })
    }

    /// An operation on an identity, in the caller's account or in another.
    pub fn admin_identity_request(&self, world: &World, base: Request) -> Option<Request> {
        let operation = self.word(IDENTITY_OPERATIONS);
        let own_account = world.credentials[base.caller].who.account()?;
        let account = if self.one_in(2) && !operation.contains("Provider") { base.account } else { own_account };
        let request = Request { operation, account, place: Place::default(), ..base };
        self.identity_request(world, request, None).map(|request| through_admin_api(world, request))
    }
}

/// The same operation on an identity, as a request to the admin API.
pub fn through_admin_api(world: &World, request: Request) -> Request {
    let (kind, name) = HOLDERS[request.holder];
    let account = ACCOUNTS[request.account].to_string();
    let change = |change: Value| {
        let parameters = json!({"kind": kind.to_lowercase(), "name": name, "account": account, "changes": [change]});
        ("POST", "identities/change", parameters)
    };
    let either = |enabled, disabled| if request.enable { enabled } else { disabled };
    let (method, path, parameters) = match request.operation {
        "PutPolicy" => change(json!({"put_inline": {"name": "inline", "document": document(&request.policy)}})),
        "AttachPolicy" => change(json!({either("attach", "detach"): "shared"})),
        "AddUserToGroup" => change(json!({either("join_group", "leave_group"): "staff"})),
        "UpdateAssumeRolePolicy" => change(json!({"set_document": {"text": document(&request.policy)}})),
        "RevokeSessions" => change(json!("revoke_sessions")),
        "CreateAccessKey" => change(json!({"add_key": {}})),
        "UpdateAccessKey" => {
            let key = &world.credentials[request.index].signer.access_key;
            ("POST", "keys/change", json!({"access_key": key, "action": either("enable", "disable"), "force": true}))
        }
        "ListAccessKeys" => ("GET", "keys", json!({"account": account, "user": name})),
        "GetOpenIDConnectProvider" => ("GET", "sso/provider", json!({"name": PROVIDER})),
        "RevokeOpenIDConnectProviderSessions" => ("POST", "sso/revoke", json!({"name": PROVIDER})),
        other => panic!("the admin API has no operation {other}"),
    };
    Request { admin: Some(AdminCall { method, path, action: action(&request), parameters }), ..request }
}
