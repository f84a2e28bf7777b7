//! `cairn website`, against a real server.

use cairn_admin_api::grant::public_read_statement;
use cairn_harness::S3;
use cairn_harness::server::Server;
use serde_json::{Value, json};

use crate::fresh;

const HOST: &str = "www.example.org";

fn run(server: &Server, line: &str) -> (String, i32) {
    server.cli(&Vec::from_iter(line.split(' ')))
}

fn json(server: &Server, line: &str) -> Value {
    let (printed, code) = run(server, &format!("{line} --json"));
    assert_eq!(code, 0, "{line}: {printed}");
    // A plan may be printed too.
    let start = printed.find(['{', '[']).unwrap();
    serde_json::Deserializer::from_str(&printed[start..]).into_iter().next().unwrap().unwrap()
}

#[track_caller]
fn assert_refused(server: &Server, line: &str, reason: &str) {
    let printed = server.cli_refused(&Vec::from_iter(line.split(' ')));
    assert!(printed.contains(reason), "{line}: {printed}");
}

fn visit(server: &Server, host: &str, path: &str) -> (u16, String) {
    let (status, _, body) = crate::metrics::get_from_host(server.endpoint(), host, "GET", path);
    (status, body)
}

async fn put_policy(s3: &S3, statement: &Value) {
    s3.request("PUT", "/site", "policy=", &[], json!({"Statement": statement}).to_string().into()).await.ok();
}

#[tokio::test]
async fn website_is_published_listed_and_withdrawn() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--drives", "1", "--default-buckets", "site"]).start();
    let s3 = server.s3();
    for key in ["index.html", "404.html", "drafts/a.html"] {
        s3.put("site", key, key.into()).await.ok();
    }
    let deny =
        json!({"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/drafts/*"});
    put_policy(&s3, &deny).await;
    assert_refused(&server, &format!("website publish site --host {HOST}"), "becomes PUBLIC");
    assert_eq!(json(&server, "website ls"), json!([]), "nothing is changed without a confirmation");

    for _ in 0..2 {
        assert_eq!(json(&server, "website publish site --host WWW.example.org. --yes")["added_hosts"], json!([HOST]));
    }
    let server = server.kill().args(&["--domains", "example.org"]).start();
    json(&server, &format!("website publish site --host {HOST} --yes"));
    assert_eq!(visit(&server, HOST, "/"), (200, "index.html".into()));
    for path in ["/missing", "/drafts/a.html"] {
        assert_eq!(visit(&server, HOST, path), (404, "404.html".into()));
    }
    assert_eq!(visit(&server, "localhost", "/site").0, 403, "publishing grants no listing");
    let listed = json!([{"bucket": "site", "website": true, "public": true, "hosts": [HOST], "unserved_hosts": []}]);
    assert_eq!(json(&server, "website ls"), listed);
    assert!(
        run(&server, "bucket ls").0.contains("PUBLIC, website") && run(&server, "bucket show site").0.contains(HOST)
    );

    assert_eq!(json(&server, "website unpublish site --yes")["public"], false);
    assert_eq!((visit(&server, HOST, "/").0, visit(&server, "localhost", "/site/index.html").0), (404, 403));
    let policy = server.s3().request("GET", "/site", "policy=", &[], "".into()).await.ok();
    assert_eq!(serde_json::from_slice::<Value>(&policy).unwrap()["Statement"], json!([deny]));
    json(&server, &format!("website rm-host {HOST}"));
    assert_eq!(json(&server, "website ls"), json!([]));
}

#[tokio::test]
async fn plan_warns_of_public_access_that_exists_and_of_a_missing_home_page() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--drives", "1", "--default-buckets", "site"]).start();
    let s3 = server.s3();
    let listing = json!({"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::site"});
    put_policy(&s3, &json!([listing, public_read_statement("site", "releases/")])).await;
    s3.request("PUT", "/site", "acl=", &[("x-amz-acl", "public-read-write")], "".into()).await.ok();
    let redirect = "<WebsiteConfiguration><RedirectAllRequestsTo><HostName>a.example</HostName></RedirectAllRequestsTo>\
                    </WebsiteConfiguration>";
    s3.request("PUT", "/site", "website=", &[], redirect.into()).await.ok();
    let plan = server.cli_refused(&["website", "publish", "site"]);
    for warning in
        ["policy already gives", "ACL already gives", "below releases/", "redirects all", "no object index.html"]
    {
        assert!(plan.contains(warning), "{plan}");
    }

    json(&server, "website unpublish site --yes");
    s3.request("PUT", "/site", "acl=", &[("x-amz-acl", "private")], "".into()).await.ok();
    put_policy(&s3, &public_read_statement("site", "")).await;
    s3.put("site", "index.html", "home".into()).await.ok();
    assert_eq!(json(&server, "website publish site --yes")["warnings"], json!([]));
    let printed = run(&server, "website publish site --yes").0;
    let (_, link) = printed.split_once("open http://").unwrap();
    assert_eq!(visit(&server, link.trim_end().trim_end_matches('/'), "/"), (200, "home".into()));
}

#[tokio::test]
async fn refused_host_name_changes_nothing() {
    let home = tempfile::tempdir().unwrap();
    let names = "--domains s3.example.org --s3-url https://files.example.org --console-url https://console.example.org";
    let launch = fresh(&home).args(&["--drives", "1", "--default-buckets", "site,other"]);
    let server = launch.args(&Vec::from_iter(names.split(' '))).start();
    json(&server, &format!("website add-host other {HOST}"));
    for (host, reason) in [
        ("s3.example.org", "--domains"),
        ("other.s3.example.org", "--domains"),
        ("site.localhost", "s3-website.localhost"),
        ("FILES.example.org", "S3 endpoint or console"),
        ("console.example.org.", "S3 endpoint or console"),
        ("127.0.0.1", "not a host name"),
        ("https://a.example.org", "not a host name"),
        (HOST, "belongs to the website of bucket other"),
    ] {
        assert_refused(&server, &format!("website publish site --host good.example.org --host {host} --yes"), reason);
    }
    let block =
        "<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy></PublicAccessBlockConfiguration>";
    server.s3().request("PUT", "/site", "publicAccessBlock=", &[], block.into()).await.ok();
    assert_refused(&server, "website publish site --host good.example.org --yes", "is blocked");
    assert_refused(&server, "website publish absent --yes", "there is no bucket absent");

    let tenant = S3::new(server.endpoint(), server.s3().add_account("tenant").await);
    tenant.make_bucket("theirs").await.ok();
    let request = json!({"host": "good.example.org", "bucket": "theirs"}).to_string();
    assert_eq!(tenant.request("POST", "/.cairn/v1/website-hosts", "", &[], request.into()).await.status(), Some(403));

    json(&server, "bucket rm other --yes");
    assert_eq!(
        json(&server, "website ls"),
        json!([{"bucket": null, "website": false, "public": false, "hosts": [HOST], "unserved_hosts": []}])
    );
    assert_eq!(json(&server, "bucket show site")["public"], false);
}

#[test]
fn host_name_that_the_settings_have_taken_is_marked() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    json(&server, "bucket add site");
    json(&server, &format!("website add-host site {HOST}"));
    let server = server.kill().args(&["--domains", HOST]).start();
    assert_eq!(json(&server, "website ls")[0]["unserved_hosts"], json!([HOST]));
    assert!(server.cli(&["website", "ls"]).0.contains("not served"));
}
