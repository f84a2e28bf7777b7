//! MinIO's client `mc` against Cairn's implementation of MinIO's health checks and admin API.

use std::fs;
use std::process::Command;

use cairn_harness::server::Server;
use cairn_harness::skip;
use serde_json::{Value, json};

use crate::fresh;

/// A server, and a directory in which `mc` runs. The alias `s` is the server, with the key of one caller.
struct Fixture {
    server: Server,
    home: tempfile::TempDir,
}

struct Mc<'f> {
    fixture: &'f Fixture,
    url: String,
}

impl Fixture {
    fn start() -> Option<Self> {
        let version = Command::new("mc").arg("--version").output();
        // Check the version text, because Midnight Commander's program is also called `mc`.
        if !version.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("MinIO")) {
            skip("MinIO's `mc` is not on PATH; install minio-client from conda-forge, as .ci/run does");
            return None;
        }
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("file"), "content").unwrap();
        let launch = fresh(&home).env("CAIRN_ROOT_ACCESS_KEY", "admin").env("CAIRN_ROOT_SECRET_KEY", "admin-secret");
        Some(Self { server: launch.start(), home })
    }

    /// The secret of every key is its name followed by `-secret`.
    fn key(&self, name: &str) -> Mc<'_> {
        self.key_with_secret(name, &format!("{name}-secret"))
    }

    fn key_with_secret(&self, name: &str, secret: &str) -> Mc<'_> {
        Mc { fixture: self, url: self.server.endpoint().replace("://", &format!("://{name}:{secret}@")) }
    }

    /// Adds an account with the administrator `boss`, and returns the account's id.
    fn add_tenant(&self) -> String {
        let (printed, _) = self.server.cli(&["account", "add", "tenant", "--json"]);
        let account: Value = serde_json::from_str(&printed).unwrap();
        let field = |name: &str| account[name].as_str().unwrap();
        let id = field("id");
        let root = self.key_with_secret(field("access_key"), field("secret_key"));
        root.ok(&format!("admin user add s boss@{id} boss-secret"));
        root.ok(&format!("admin policy attach s consoleAdmin --user boss@{id}"));
        id.to_owned()
    }

    fn write_policy(&self, file: &str, actions: &[&str], resource: &str) {
        let statement = json!({"Effect": "Allow", "Action": actions, "Resource": [resource]});
        let document = json!({"Version": "2012-10-17", "Statement": [statement]});
        fs::write(self.home.path().join(file), document.to_string()).unwrap();
    }
}

impl Mc<'_> {
    fn run(&self, line: &str) -> (bool, String) {
        let (home, mut command) = (self.fixture.home.path(), Command::new("mc"));
        command.current_dir(home).env("MC_CONFIG_DIR", home.join("mc")).env("MC_HOST_s", &self.url);
        let output = command.args(line.split(' ')).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (succeeded, printed) = self.run(line);
        assert!(succeeded, "mc {line}: {printed}");
        printed
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("--json {line}"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let (succeeded, printed) = self.run(line);
        assert!(!succeeded && printed.contains(expected), "mc {line}: {printed}");
    }
}

const DENIED: &str = "not authorized";

/// How `mc cp` and `mc cat` report `AccessDenied`.
const S3_DENIED: &str = "Insufficient permissions";

#[test]
fn mc_manages_users_groups_policies_and_keys() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let Some(fixture) = Fixture::start() else { return };
    let (root, app) = (fixture.key("admin"), fixture.key("app"));
    root.ok("mb s/photos");
    root.ok("admin user add s app app-secret");
    root.fails("admin user add s APP other-secret", "already exists");
    app.fails("cp file s/photos/a", S3_DENIED);
    root.ok("admin policy attach s readwrite --user app");
    app.ok("cp file s/photos/a");
    assert_eq!(root.json("admin user ls s")["policyName"], "readwrite");
    root.ok("admin policy detach s readwrite --user app");

    fixture.write_policy("read.json", &["s3:GetObject", "s3:ListBucket"], "arn:aws:s3:::photos*");
    for _ in 0..2 {
        root.ok("admin policy create s read-photos read.json");
    }
    root.fails("admin policy create s readwrite read.json", "built-in");
    root.ok("admin group add s readers app");
    root.ok("admin policy attach s read-photos --group readers");
    assert_eq!(app.ok("cat s/photos/a"), "content");
    app.fails("cp file s/photos/b", S3_DENIED);
    assert!(root.ok("admin policy info s read-photos").contains("arn:aws:s3:::photos*"));
    assert!(root.ok("admin policy ls s").contains("consoleAdmin"));
    assert_eq!(root.json("admin group ls s")["groups"], json!(["readers"]));
    assert_eq!(root.json("admin group info s readers")["members"], json!(["app"]));
    assert_eq!(root.json("admin user info s app")["memberOf"][0]["policies"], json!(["read-photos"]));
    assert_eq!(root.json("admin policy entities s")["result"]["policyMappings"][0]["groups"], json!(["readers"]));

    root.ok("admin user svcacct add s app --access-key job --secret-key job-secret");
    root.fails("admin user svcacct add s app --access-key job --secret-key other-secret", "already exists");
    assert_eq!(fixture.key("job").ok("cat s/photos/a"), "content");
    assert_eq!(root.json("admin user svcacct ls s app")["accessKey"], "job");
    assert_eq!(root.json("admin user svcacct info s job")["parentUser"], "app");
    root.ok("admin accesskey edit s job --secret-key new-secret");
    fixture.key("job").fails("cat s/photos/a", "signature");
    let job = fixture.key_with_secret("job", "new-secret");
    job.ok("cat s/photos/a");
    let generated = root.json("admin accesskey create s app --expiry-duration 24h");
    let generated = generated["accessKey"].as_str().unwrap();
    assert!(root.ok("admin accesskey ls s").contains(generated));
    assert!(root.json(&format!("admin accesskey info s {generated}"))["expiration"].is_string());
    root.ok(&format!("admin accesskey rm s {generated}"));

    root.ok("admin user disable s app");
    assert_eq!(root.json("admin user info s app")["userStatus"], "disabled");
    assert!(!app.run("cat s/photos/a").0);
    root.ok("admin user enable s app");
    app.ok("cat s/photos/a");
    assert!(!job.run("cat s/photos/a").0, "only the user's own key is enabled again");
    root.ok("admin accesskey enable s job");
    job.ok("cat s/photos/a");

    root.ok("admin group rm s readers app");
    root.ok("admin group rm s readers");
    root.ok("admin policy rm s read-photos");
    root.ok("admin user rm s app");
    root.fails("admin user info s app", "does not exist");
    root.fails("admin accesskey info s job", "does not exist");
}

#[test]
fn mc_shows_health_sets_quotas_and_explains_unsupported_commands() {
    let Some(fixture) = Fixture::start() else { return };
    let root = fixture.key("admin");
    root.ok("ready s");
    root.ok("ready s --cluster-read");
    root.fails("mb s/minio", "reserved");
    root.ok("mb s/photos");
    root.ok("cp file s/photos/first");
    let info = &root.json("admin info s")["info"];
    assert_eq!((&info["objects"]["count"], &info["servers"][0]["state"]), (&json!(1), &json!("online")));
    assert!(root.ok("admin info s").contains("0 drives offline"));

    root.ok("quota set s/photos --size 10");
    assert_eq!(root.json("quota info s/photos")["quota"], 10);
    root.fails("cp file s/photos/second", "quota");
    root.ok("quota clear s/photos");
    root.ok("cp file s/photos/second");

    root.fails("admin trace s", " not supported by Cairn; use `cairn trace`");
    root.fails("admin heal s", "use `cairn repair`");
    root.fails("admin config get s region", "not supported by Cairn");
    root.fails("admin kms key status s", "use `cairn kms`");
}

#[test]
fn mc_cannot_exceed_the_permissions_of_its_key() {
    let Some(fixture) = Fixture::start() else { return };
    let (root, app) = (fixture.key("admin"), fixture.key("app"));
    root.ok("mb s/photos");
    root.ok("admin user add s app app-secret");
    root.ok("admin user add s boss boss-secret");
    root.ok("admin policy attach s readwrite --user app");
    root.ok("admin policy attach s consoleAdmin --user boss");
    fixture.key("boss").ok("admin group add s admins boss");
    fixture.write_policy("s3.json", &["s3:GetObject"], "arn:aws:s3:::*");
    let forbidden = [
        "admin user add s new new-secret",
        "admin user add s boss new-secret",
        "admin user ls s",
        "admin user info s boss",
        "admin user disable s boss",
        "admin user rm s boss",
        "admin group add s admins app",
        "admin group rm s admins boss",
        "admin group ls s",
        "admin group info s admins",
        "admin policy create s new s3.json",
        "admin policy ls s",
        "admin policy info s readwrite",
        "admin policy rm s new",
        "admin policy attach s consoleAdmin --user app",
        "admin policy detach s consoleAdmin --user boss",
        "admin policy entities s",
        "admin accesskey create s boss",
        "admin accesskey edit s boss --secret-key new-secret",
        "admin accesskey edit s admin --secret-key new-secret",
        "admin accesskey disable s boss",
        "admin accesskey ls s",
        "admin accesskey info s boss",
        "admin accesskey rm s boss",
        "admin user svcacct ls s boss",
        "admin info s",
        "quota info s/photos",
        "quota set s/photos --size 1",
    ];
    app.fails("admin accesskey create s", DENIED);

    // Let the user manage its own keys, so that its requests pass the check that is made before the body is decrypted. The check
    // of the decrypted body must then deny them.
    let own = ["iam:*AccessKey*", "iam:DetachUserPolicy"];
    fixture.write_policy("own.json", &own, "arn:aws:iam:::user/${aws:username}");
    root.ok("admin policy create s own-keys own.json");
    root.ok("admin policy attach s own-keys --user app");
    for line in forbidden {
        app.fails(line, DENIED);
    }
    app.ok("admin accesskey create s --access-key mine --secret-key mine-secret");
    fixture.key("mine").fails("admin user ls s", DENIED);
    app.fails("admin accesskey create s --access-key admin --secret-key new-secret", "already exists");
    app.ok("admin accesskey create s --access-key narrow --secret-key narrow-secret --policy s3.json");
    for line in ["admin accesskey create s", "admin accesskey edit s narrow --policy s3.json"] {
        fixture.key("narrow").fails(line, DENIED);
    }
    fixture.key("boss").fails("admin user add s admin new-secret", "already exists");
    fixture.key("boss").fails("admin accesskey edit s admin --secret-key new-secret", DENIED);
    root.fails("admin user info s admin", "does not exist");
}

#[test]
fn tenant_creates_a_key_without_choosing_its_id() {
    let Some(fixture) = Fixture::start() else { return };
    let account = fixture.add_tenant();
    let boss = fixture.key_with_secret(&format!("boss@{account}"), "boss-secret");
    let key = boss.json("admin accesskey create s --secret-key job-secret");
    let id = key["accessKey"].as_str().unwrap();
    assert!(id.ends_with(&format!("@{account}")), "{id}");
    fixture.key_with_secret(id, "job-secret").ok("mb s/photos");
    boss.fails("admin accesskey create s --access-key job", "must end with @");
}

#[test]
fn denial_of_a_cluster_action_to_a_tenant_has_a_reason() {
    let Some(fixture) = Fixture::start() else { return };
    let boss = fixture.key_with_secret(&format!("boss@{}", fixture.add_tenant()), "boss-secret");
    boss.fails("quota info s/photos", "only the default account can administer the cluster");
}

#[test]
fn service_account_is_restricted_by_its_policy_and_its_user() {
    let Some(fixture) = Fixture::start() else { return };
    let (root, job) = (fixture.key("admin"), fixture.key("job"));
    root.ok("mb s/photos");
    root.ok("admin user add s app app-secret");
    root.ok("admin policy attach s readwrite --user app");
    for prefix in ["a", "b"] {
        let actions = ["s3:PutObject", "s3:GetBucketLocation"];
        fixture.write_policy(&format!("{prefix}.json"), &actions, &format!("arn:aws:s3:::photos/{prefix}*"));
    }
    root.ok("admin user svcacct add s app --access-key job --secret-key job-secret --policy a.json");
    job.ok("cp file s/photos/a");
    job.fails("cp file s/photos/b", S3_DENIED);
    assert!(root.ok("admin user svcacct info s job --policy").contains("photos/a*"));

    root.ok("admin user svcacct edit s job --policy b.json");
    root.ok("admin user svcacct edit s job --secret-key job-secret");
    job.ok("cp file s/photos/b");
    job.fails("cp file s/photos/a", S3_DENIED);
    root.ok("admin policy detach s readwrite --user app");
    job.fails("cp file s/photos/b", S3_DENIED);
}
