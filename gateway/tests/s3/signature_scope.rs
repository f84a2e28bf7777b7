//! A signature is valid only in the API for which it was made.

use cairn_core::BucketName;
use cairn_state_machine::operation::HistoryChange;

use crate::support::client::HttpClient;
use crate::support::signer::Signer;
use crate::support::{ACCESS_KEY, SECRET_KEY, Server, signer_v2};

const CAIRN: &str = "/.cairn/v1/identities";
const MINIO: &str = "/minio/admin/v3/update-group-members";
const MC: &str = "MinIO (linux; amd64) madmin-go/3.0.70 mc/RELEASE.2025-08-13T08-35-41Z";

/// Signs as `mc admin` does.
fn without_region(server: &Server) -> HttpClient {
    HttpClient { signer: Signer { region: String::new(), ..server.http.signer.clone() }, ..server.http.clone() }
}

#[tokio::test]
async fn admin_apis_refuse_presigned_urls() {
    let server = Server::start().await;
    let http = without_region(&server);
    let expires = http.signer.time.unix_timestamp().cast_unsigned() + 600;
    for (method, path) in [("PUT", MINIO), ("GET", MINIO), ("POST", CAIRN), ("GET", "/.cairn/v1/status")] {
        let version_2 = signer_v2::query(ACCESS_KEY, SECRET_KEY, expires, &format!("{method}\n\n\n{expires}\n{path}"));
        for query in [http.signer.presigned(method, &http.host, path, 600), version_2] {
            let request = http.request(method, &format!("{path}?{query}")).header("user-agent", MC);
            request.anonymous().send().await.assert_error(403, "AccessDenied");
        }
    }
}

#[tokio::test]
async fn admin_apis_refuse_unsigned_bodies() {
    let server = Server::start().await;
    let http = without_region(&server);
    for path in [MINIO, CAIRN] {
        let put = || http.request("PUT", path).header("user-agent", MC).body("{}");
        put().send().await.ok();
        for payload in ["UNSIGNED-PAYLOAD", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"] {
            put().payload_hash(payload).send().await.assert_error(403, "AccessDenied");
        }
        assert_eq!(put().payload_hash(&"0".repeat(64)).send().await.status, 400);
        assert_eq!(put().body("").payload_hash(&"0".repeat(64)).send().await.status, 400);
    }
    http.request("GET", CAIRN).payload_hash("UNSIGNED-PAYLOAD").send().await.ok();
}

#[tokio::test]
async fn upload_of_an_s3_client_is_no_admin_request() {
    let server = Server::start().await;
    for path in [MINIO, CAIRN] {
        server.http.put(path, "{}").await.ok();
        server.http.put(&format!("{path}?x-id=PutObject"), "{}").await.assert_error(403, "AccessDenied");
        for (name, value) in [
            ("amz-sdk-invocation-id", "1"),
            ("user-agent", "MinIO (linux; amd64) minio-go/v7.0.90"),
            ("origin", "http://page.example"),
        ] {
            server.http.request("PUT", path).header(name, value).send().await.assert_error(403, "AccessDenied");
        }
    }
    // Percent-encoding a letter of the path does not change the signature, so the encoded path must be refused as well.
    let http = without_region(&server);
    let (request, _) = http.request("PUT", MINIO).header("user-agent", MC).signed();
    let request = request.uri(format!("http://{}{}", http.host, MINIO.replace("/admin", "/%61dmin")));
    http.send(request.body("".into()).unwrap()).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn signature_for_one_service_is_refused_by_the_others() {
    let server = Server::start().await.with_bucket().await;
    for (service, target) in [
        ("s3", "/bucket"),
        ("s3", CAIRN),
        ("s3", MINIO),
        ("iam", "/?Action=ListUsers&Version=2010-05-08"),
        ("sts", "/?Action=GetCallerIdentity&Version=2011-06-15"),
    ] {
        for signed in ["s3", "iam", "sts"] {
            let signer = Signer { service: signed.into(), ..without_region(&server).signer };
            let response = server.http.request("GET", target).header("user-agent", MC).signer(signer).send().await;
            assert_eq!(response.status.is_success(), signed == service, "{signed} for {target}: {response:?}");
        }
    }
}

#[tokio::test]
async fn name_minio_is_reserved_but_an_existing_bucket_works() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/minio", "").await.assert_error(400, "InvalidBucketName");

    // Get a bucket named `minio` through the state machine, which still accepts the name, as in release 0.1.0.
    server.enable_history("bucket").await;
    server.snapshot("bucket", "kept").await;
    let id = server.id_of("bucket");
    http.delete("/bucket").await.ok();
    let undelete = HistoryChange::Undelete(BucketName::new("minio").unwrap());
    crate::commit::apply(&server, cairn_state_machine::Operation::History(id, undelete)).await;
    http.put("/minio/k", "data").await.ok();
    assert_eq!(http.get("/minio/k").await.ok().body, "data");
    for key in ["/admin/v3/info", MINIO, CAIRN] {
        http.request("PUT", key).header("host", "minio.localhost").body("data").send().await.ok();
        assert_eq!(http.request("GET", key).header("host", "minio.localhost").send().await.ok().body, "data");
    }
    http.request("PUT", MINIO).header("user-agent", MC).send().await.assert_error(403, "AccessDenied");
    without_region(&server).put(MINIO, "{}").await.assert_error(403, "AccessDenied");
    without_region(&server).request("GET", MINIO).header("user-agent", MC).send().await.ok();
}
