//! Authorization: owners, users and anonymous clients; ACLs, bucket policies and Block Public Access.

use crate::support::client::{HttpClient, RequestBuilder, TestResponse, as_user};
use crate::support::{OTHER_ACCOUNT, Server, md5};

const EVERYONE: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// Starts a server with a bucket and an object that belong to root.
async fn server() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "text").await.ok();
    server
}

fn other_id() -> String {
    OTHER_ACCOUNT.to_string()
}

async fn put(request: RequestBuilder<'_>, body: &str) -> TestResponse {
    request.header("content-md5", &md5(body)).body(body.to_owned()).send().await
}

async fn as_other(http: &HttpClient, method: &str, target: &str) -> TestResponse {
    as_user(http.request(method, target)).send().await
}

async fn as_anonymous(http: &HttpClient, method: &str, target: &str) -> TestResponse {
    http.request(method, target).anonymous().send().await
}

fn policy(effect: &str, principal: &str, action: &str, resource: &str, condition: &str) -> String {
    format!(
        r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "{effect}", "Principal": {principal}, "Action": "{action}",
            "Resource": "arn:aws:s3:::{resource}"{condition}}}]}}"#
    )
}

#[tokio::test]
async fn private_bucket_is_accessible_only_to_owner_and_root() {
    let server = server().await;
    let http = &server.http;
    let region = as_anonymous(http, "HEAD", "/bucket").await;
    assert_eq!(
        (region.status.as_u16(), region.header("x-amz-bucket-region")),
        (403, "us-east-1"),
        "the region is public"
    );
    for (method, target) in [
        ("GET", "/bucket"),
        ("HEAD", "/bucket"),
        ("GET", "/bucket?versions="),
        ("GET", "/bucket/k"),
        ("GET", "/bucket/never"),
        ("GET", "/bucket?acl="),
        ("GET", "/bucket/k?acl="),
        ("GET", "/bucket/k?tagging="),
        ("GET", "/bucket?policy="),
        ("PUT", "/bucket/new"),
        ("PUT", "/bucket/k?acl="),
        ("PUT", "/bucket?policy="),
        ("DELETE", "/bucket/k"),
        ("DELETE", "/bucket"),
        ("POST", "/bucket/new?uploads="),
    ] {
        for response in [as_other(http, method, target).await, as_anonymous(http, method, target).await] {
            assert_eq!(response.status, 403, "{method} {target}: {response:?}");
        }
    }
    as_anonymous(http, "GET", "/").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "PUT", "/mine").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "GET", "/missing/k").await.assert_error(404, "NoSuchBucket");
    // A copy needs read access to its source.
    as_other(http, "PUT", "/mine").await.ok();
    let copy = || http.request("PUT", "/mine/copy").header("x-amz-copy-source", "/bucket/k");
    as_user(copy()).send().await.assert_error(403, "AccessDenied");
    copy().send().await.ok();
    // Users see their own buckets, and root sees all.
    assert_eq!(as_other(http, "GET", "/").await.ok().xml_all("Name"), ["mine"]);
    assert_eq!(http.get("/").await.ok().xml_all("Name"), ["bucket", "mine"]);
    assert_eq!(as_other(http, "GET", "/").await.ok().xml("ID"), Some(other_id()));
    as_other(http, "PUT", "/bucket").await.assert_error(409, "BucketAlreadyExists");
    as_other(http, "PUT", "/mine").await.ok();
    as_other(http, "GET", "/mine/copy").await.ok();
    assert_eq!(&*http.get("/bucket/k").await.ok().body, b"text");
}

#[tokio::test]
async fn acls_grant_access() {
    let server = server().await;
    let http = &server.http;
    let canned =
        |target: &'static str, canned_acl: &'static str| http.request("PUT", target).header("x-amz-acl", canned_acl);
    canned("/bucket?acl=", "public-read").send().await.ok();
    assert_eq!(as_anonymous(http, "GET", "/bucket").await.ok().xml_all("Key"), ["k"]);
    as_anonymous(http, "GET", "/bucket/k").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "GET", "/bucket/never").await.assert_error(404, "NoSuchKey");
    as_anonymous(http, "PUT", "/bucket/new").await.assert_error(403, "AccessDenied");
    canned("/bucket/k?acl=", "public-read").send().await.ok();
    assert_eq!(&*as_anonymous(http, "GET", "/bucket/k").await.ok().body, b"text");
    let ranged = http.request("GET", "/bucket/k").anonymous().header("range", "bytes=0-0,2-2");
    assert_eq!(&*ranged.send().await.ok().body, b"text", "a normalized request stays anonymous");
    as_anonymous(http, "GET", "/bucket/k?response-content-type=a").await.assert_error(400, "InvalidRequest");
    as_anonymous(http, "GET", "/bucket/k?acl=").await.assert_error(403, "AccessDenied");
    canned("/bucket/k?acl=", "authenticated-read").send().await.ok();
    as_anonymous(http, "GET", "/bucket/k").await.assert_error(403, "AccessDenied");
    as_other(http, "GET", "/bucket/k").await.ok();
    canned("/bucket/k?acl=", "private").send().await.ok();
    as_other(http, "GET", "/bucket/k").await.assert_error(403, "AccessDenied");
    // Other users own the objects that they write. The bucket owner may delete them.
    canned("/bucket?acl=", "public-read-write").send().await.ok();
    as_user(http.request("PUT", "/bucket/theirs")).body("mine").send().await.ok();
    as_other(http, "GET", "/bucket/theirs").await.ok();
    let acl = as_other(http, "GET", "/bucket/theirs?acl=").await.ok();
    assert_eq!(
        (acl.xml_all("ID"), acl.xml_all("Permission")),
        (vec![other_id(), other_id()], vec!["FULL_CONTROL".to_owned()])
    );
    as_anonymous(http, "GET", "/bucket/theirs").await.assert_error(403, "AccessDenied");
    let given =
        as_user(http.request("PUT", "/bucket/given")).header("x-amz-grant-read", &format!("uri=\"{EVERYONE}\""));
    given.body("for all").send().await.ok();
    assert_eq!(&*as_anonymous(http, "GET", "/bucket/given").await.ok().body, b"for all");
    as_other(http, "GET", "/bucket/given?acl=").await.ok();
    assert_eq!(as_anonymous(http, "DELETE", "/bucket/given").await.status, 204);
    canned("/bucket?acl=", "made-up").send().await.assert_error(400, "InvalidArgument");
    http.request("PUT", "/bucket?acl=").send().await.assert_error(400, "MissingSecurityHeader");
    let unknown = http.request("PUT", "/bucket?acl=").header("x-amz-grant-read", "id=unknown");
    unknown.send().await.assert_error(400, "InvalidArgument");
    server.check_invariants();
}

/// An upload records only the account that started it, so any user of that account would count as its initiator.
#[tokio::test]
async fn public_write_lets_a_user_add_parts_to_the_uploads_of_its_account_but_not_list_or_abort_them() {
    let server = server().await;
    server.http.request("PUT", "/bucket?acl=").header("x-amz-acl", "public-read-write").send().await.ok();
    let upload = server.http.request("POST", "/bucket/big?uploads=").send().await.ok().xml("UploadId").unwrap();
    let user = server.user_allowed(&["s3:GetObject"], "arn:aws:s3:::elsewhere/*").await;
    user.put(&format!("/bucket/big?partNumber=1&uploadId={upload}"), "part").await.ok();
    user.get(&format!("/bucket/big?uploadId={upload}")).await.assert_error(403, "AccessDenied");
    user.delete(&format!("/bucket/big?uploadId={upload}")).await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn acl_document_round_trips() {
    let server = server().await;
    let http = &server.http;
    let owner = http.get("/").await.ok().xml("ID").unwrap();
    let document = |grantee: &str, permission: &str| {
        format!(
            r#"<AccessControlPolicy xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Owner><ID>{owner}</ID></Owner>
            <AccessControlList><Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
            xsi:type="CanonicalUser"><ID>{grantee}</ID></Grantee><Permission>{permission}</Permission></Grant>
            </AccessControlList></AccessControlPolicy>"#
        )
    };
    for target in ["/bucket?acl=", "/bucket/k?acl="] {
        let fetched = http.get(target).await.ok();
        assert_eq!(
            (fetched.xml_all("Permission"), fetched.xml_all("ID")),
            (vec!["FULL_CONTROL".to_owned()], vec![owner.clone(); 2])
        );
        http.put(target, document(&other_id(), "READ_ACP")).await.ok();
        let fetched = as_other(http, "GET", target).await.ok();
        assert_eq!(
            (fetched.xml_all("Permission"), fetched.xml_all("ID")),
            (vec!["READ_ACP".to_owned()], vec![other_id(), owner.clone()])
        );
        as_other(http, "PUT", target).await.assert_error(403, "AccessDenied");
        http.put(target, document("unknown", "READ")).await.assert_error(400, "InvalidArgument");
        http.put(target, document(&owner, "MADE_UP")).await.assert_error(400, "MalformedACLError");
        http.put(target, document(&other_id(), "WRITE_ACP")).await.ok();
        as_user(http.request("PUT", target)).header("x-amz-acl", "private").send().await.ok();
        as_other(http, "GET", target).await.assert_error(403, "AccessDenied");
    }
    http.get("/missing?acl=").await.assert_error(404, "NoSuchBucket");
    http.get("/bucket/never?acl=").await.assert_error(404, "NoSuchKey");
}

#[tokio::test]
async fn policies_allow_and_deny() {
    let server = server().await;
    let http = &server.http;
    as_other(http, "PUT", "/mine").await.ok();
    as_user(http.request("PUT", "/mine/a/1")).body("one").send().await.ok();
    as_user(http.request("PUT", "/mine/b/1")).body("two").send().await.ok();
    as_other(http, "GET", "/mine?policy=").await.assert_error(404, "NoSuchBucketPolicy");
    let public = policy("Allow", "\"*\"", "s3:GetObject", "mine/a/*", "");
    put(as_user(http.request("PUT", "/mine?policy=")), &public).await.ok();
    assert_eq!(&*as_other(http, "GET", "/mine?policy=").await.ok().body, public.as_bytes());
    assert_eq!(as_other(http, "GET", "/mine?policyStatus=").await.ok().xml("IsPublic").as_deref(), Some("true"));
    assert_eq!(&*as_anonymous(http, "GET", "/mine/a/1").await.ok().body, b"one");
    as_anonymous(http, "GET", "/mine/b/1").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "GET", "/mine/a/never").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "GET", "/mine").await.assert_error(403, "AccessDenied");
    // A deny also applies to the owner, who can still change the policy.
    let denial = policy("Deny", "\"*\"", "s3:*", "*", "").replace("arn:aws:s3:::*", "*");
    let confirmed = http.request("PUT", "/mine?policy=").header("x-amz-confirm-remove-self-bucket-access", "true");
    put(as_user(confirmed), &denial).await.ok();
    as_other(http, "GET", "/mine/a/1").await.assert_error(403, "AccessDenied");
    as_other(http, "GET", "/mine").await.assert_error(403, "AccessDenied");
    http.get("/mine/a/1").await.ok();
    assert_eq!(as_other(http, "DELETE", "/mine?policy=").await.status, 204);
    as_other(http, "GET", "/mine/a/1").await.ok();
    let condition = r#", "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}"#;
    put(http.request("PUT", "/bucket?policy="), &policy("Allow", "\"*\"", "s3:PutObject", "bucket/in/*", condition))
        .await
        .ok();
    http.request("PUT", "/bucket/in/k").anonymous().body("x").send().await.ok();
    http.request("PUT", "/bucket/out").anonymous().body("x").send().await.assert_error(403, "AccessDenied");
    let tagged = http.request("PUT", "/bucket/in/k").anonymous().header("x-amz-tagging", "a=1").body("x");
    tagged.send().await.assert_error(403, "AccessDenied");
    // DeleteObjects authorizes each key separately.
    let user = format!(r#"{{"AWS": "arn:aws:iam::{OTHER_ACCOUNT}:root"}}"#);
    put(http.request("PUT", "/bucket?policy="), &policy("Allow", &user, "s3:DeleteObject", "bucket/in/*", ""))
        .await
        .ok();
    let listed = "<Delete><Object><Key>in/k</Key></Object><Object><Key>k</Key></Object></Delete>";
    let many = put(as_user(http.request("POST", "/bucket?delete=")), listed).await.ok();
    assert_eq!(
        (many.xml_all("Key"), many.xml_all("Code")),
        (vec!["in/k".into(), "k".into()], vec!["AccessDenied".to_owned()])
    );
    assert_eq!(http.get("/bucket").await.ok().xml_all("Key"), ["k"]);
    put(http.request("POST", "/bucket?delete=").anonymous(), listed).await.assert_error(403, "AccessDenied");
    put(http.request("PUT", "/bucket?policy="), "{}").await.assert_error(400, "MalformedPolicy");
    put(http.request("PUT", "/bucket?policy="), &public).await.assert_error(400, "MalformedPolicy");
    server.check_invariants();
}

#[tokio::test]
async fn s3_control_requests_obey_bucket_policy() {
    let server = server().await;
    let http = &server.http;
    let condition = r#", "Condition": {"StringLike": {"aws:UserAgent": "terraform/*"}}"#;
    let allowance = policy("Allow", "\"*\"", "s3:GetBucketTagging", "bucket", condition);
    put(http.request("PUT", "/bucket?policy="), &allowance).await.ok();
    let request = |agent: &str| {
        let request = as_user(http.request("GET", "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket"));
        request.header("x-amz-account-id", "000000000000").header("user-agent", agent)
    };
    request("terraform/1.9").send().await.ok();
    request("curl/8").send().await.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn missing_key_is_revealed_only_with_list_permission() {
    let server = server().await;
    let http = &server.http;
    let condition = r#", "Condition": {"StringLike": {"s3:prefix": "public/*"}}"#;
    put(http.request("PUT", "/bucket?policy="), &policy("Allow", "\"*\"", "s3:ListBucket", "bucket", condition))
        .await
        .ok();
    as_other(http, "GET", "/bucket?prefix=public%2F").await.ok();
    as_other(http, "GET", "/bucket").await.assert_error(403, "AccessDenied");
    for (target, status) in [("/bucket/public/never", 404), ("/bucket/never", 403), ("/bucket/k", 403)] {
        for method in ["GET", "HEAD"] {
            assert_eq!(as_other(http, method, target).await.status, status, "{method} {target}");
        }
    }
    let except = r#", "Condition": {"StringNotLike": {"s3:prefix": "secret/*"}}"#;
    put(http.request("PUT", "/bucket?policy="), &policy("Allow", "\"*\"", "s3:ListBucket", "bucket", except))
        .await
        .ok();
    as_other(http, "GET", "/bucket/secret/never").await.assert_error(403, "AccessDenied");
    as_other(http, "GET", "/bucket/open/never").await.assert_error(404, "NoSuchKey");
}

#[tokio::test]
async fn conditional_write_requires_read_permission() {
    let server = server().await;
    let http = &server.http;
    let allow = |actions: &str| policy("Allow", "\"*\"", actions, "bucket/*", "");
    let tag = http.get("/bucket/k").await.ok().header("etag").to_owned();
    let put_if = |tag: &str| as_user(http.request("PUT", "/bucket/k")).header("if-match", tag).body("text");
    let delete_if = |name: &'static str, value: &str| as_user(http.request("DELETE", "/bucket/k")).header(name, value);
    let listed = format!("<Delete><Object><Key>k</Key><ETag>{}</ETag></Object></Delete>", tag.replace('"', "&quot;"));
    put(http.request("PUT", "/bucket?policy="), &allow("s3:PutObject")).await.ok();
    put_if(&tag).send().await.assert_error(403, "AccessDenied");
    let absent = as_user(http.request("PUT", "/bucket/k")).header("if-none-match", "*").body("text");
    absent.send().await.assert_error(412, "PreconditionFailed");
    put(http.request("PUT", "/bucket?policy="), &allow("s3:DeleteObject")).await.ok();
    for (name, value) in [("if-match", tag.as_str()), ("if-match", "\"x\""), ("x-amz-if-match-size", "4")] {
        delete_if(name, value).send().await.assert_error(403, "AccessDenied");
    }
    let revision = http.get("/bucket/k").await.ok().header("x-cairn-revision").to_owned();
    delete_if("x-cairn-if-revision", &revision).send().await.assert_error(403, "AccessDenied");
    let many = put(as_user(http.request("POST", "/bucket?delete=")), &listed).await.ok();
    assert_eq!(many.xml_all("Code"), ["AccessDenied"]);
    put(http.request("PUT", "/bucket?policy="), &allow("s3:*")).await.ok();
    put_if("\"x\"").send().await.assert_error(412, "PreconditionFailed");
    put_if(&tag).send().await.ok();
    // The object was overwritten with the same ETag, but its old revision no longer matches.
    delete_if("x-cairn-if-revision", &revision).send().await.assert_error(412, "PreconditionFailed");
    delete_if("x-cairn-if-revision", "").send().await.assert_error(400, "InvalidArgument");
    delete_if("x-amz-if-match-size", "5").send().await.assert_error(412, "PreconditionFailed");
    let many = put(as_user(http.request("POST", "/bucket?delete=")), &listed).await.ok();
    assert_eq!((many.xml_all("Key"), many.xml_all("Code").len()), (vec!["k".to_owned()], 0));
}

#[tokio::test]
async fn listings_show_object_owner() {
    let server = server().await;
    let http = &server.http;
    let owner = http.get("/").await.ok().xml("ID").unwrap();
    http.request("PUT", "/bucket?acl=").header("x-amz-acl", "public-read-write").send().await.ok();
    as_user(http.request("PUT", "/bucket/theirs")).body("x").send().await.ok();
    let initiated = as_user(http.request("POST", "/bucket/theirs?uploads=")).send().await.ok().xml("UploadId").unwrap();
    for target in ["/bucket", "/bucket?list-type=2&fetch-owner=true", "/bucket?versions="] {
        let page = http.get(target).await.ok();
        assert_eq!(
            (page.xml_all("Key"), page.xml_all("ID")),
            (vec!["k".into(), "theirs".into()], vec![owner.clone(), other_id()])
        );
    }
    for target in ["/bucket?uploads=".to_owned(), format!("/bucket/theirs?uploadId={initiated}")] {
        let page = http.get(&target).await.ok();
        assert_eq!(page.xml_all("ID"), [other_id(), other_id()], "{target}: initiator and owner");
        assert_eq!(page.xml_all("DisplayName"), [other_id(), other_id()]);
    }
}

#[tokio::test]
async fn public_access_block_overrides_acls_and_policies() {
    let server = server().await;
    let http = &server.http;
    http.get("/bucket?publicAccessBlock=").await.assert_error(404, "NoSuchPublicAccessBlockConfiguration");
    http.request("PUT", "/bucket?acl=").header("x-amz-acl", "public-read").send().await.ok();
    put(http.request("PUT", "/bucket?policy="), &policy("Allow", "\"*\"", "s3:GetObject", "bucket/*", "")).await.ok();
    as_anonymous(http, "GET", "/bucket").await.ok();
    as_anonymous(http, "GET", "/bucket/k").await.ok();
    let block = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls><IgnorePublicAcls>true\
                 </IgnorePublicAcls><BlockPublicPolicy>true</BlockPublicPolicy><RestrictPublicBuckets>true\
                 </RestrictPublicBuckets></PublicAccessBlockConfiguration>";
    put(http.request("PUT", "/bucket?publicAccessBlock="), block).await.ok();
    let fetched = http.get("/bucket?publicAccessBlock=").await.ok();
    assert_eq!(fetched.xml("RestrictPublicBuckets").as_deref(), Some("true"));
    as_anonymous(http, "GET", "/bucket").await.assert_error(403, "AccessDenied");
    as_anonymous(http, "GET", "/bucket/k").await.assert_error(403, "AccessDenied");
    assert_eq!(http.get("/bucket?policyStatus=").await.ok().xml("IsPublic").as_deref(), Some("false"));
    for target in ["/bucket?acl=", "/bucket/k?acl=", "/bucket/new"] {
        let public = http.request("PUT", target).header("x-amz-acl", "public-read");
        public.send().await.assert_error(403, "AccessDenied");
    }
    let public = policy("Allow", "\"*\"", "s3:PutObject", "bucket/*", "");
    put(http.request("PUT", "/bucket?policy="), &public).await.assert_error(403, "AccessDenied");
    assert_eq!(http.delete("/bucket?publicAccessBlock=").await.status, 204);
    as_anonymous(http, "GET", "/bucket/k").await.ok();
}

#[tokio::test]
async fn bucket_owner_enforced_disables_acls() {
    let server = server().await;
    let http = &server.http;
    http.get("/bucket?ownershipControls=").await.assert_error(404, "OwnershipControlsNotFoundError");
    http.request("PUT", "/bucket/k?acl=").header("x-amz-acl", "public-read").send().await.ok();
    let controls = |rule: &str| {
        format!("<OwnershipControls><Rule><ObjectOwnership>{rule}</ObjectOwnership></Rule></OwnershipControls>")
    };
    put(http.request("PUT", "/bucket?ownershipControls="), &controls("BucketOwnerEnforced")).await.ok();
    let fetched = http.get("/bucket?ownershipControls=").await.ok();
    assert_eq!(fetched.xml("ObjectOwnership").as_deref(), Some("BucketOwnerEnforced"));
    as_anonymous(http, "GET", "/bucket/k").await.assert_error(403, "AccessDenied");
    let rejected = http.request("PUT", "/bucket/k?acl=").header("x-amz-acl", "public-read").send().await;
    rejected.assert_error(400, "AccessControlListNotSupported");
    // With ACLs disabled, a new object may only give full control to the bucket owner, and no ACL can be changed.
    let owner = http.get("/").await.ok().xml("ID").unwrap();
    for (name, value, accepted) in [
        ("x-amz-acl", "bucket-owner-full-control", true),
        ("x-amz-grant-full-control", &*format!("id={owner}"), true),
        ("x-amz-acl", "private", false),
        ("x-amz-acl", "bucket-owner-read", false),
        ("x-amz-grant-full-control", &*format!("id={}", other_id()), false),
        ("x-amz-grant-read", &*format!("id={owner}"), false),
    ] {
        let created = http.request("PUT", "/bucket/new").header(name, value).body("x").send().await;
        let initiated = http.request("POST", "/bucket/new?uploads=").header(name, value).send().await;
        for response in [created, initiated] {
            if accepted {
                response.ok();
            } else {
                response.assert_error(400, "AccessControlListNotSupported");
            }
        }
        for target in ["/bucket?acl=", "/bucket/k?acl="] {
            let set = http.request("PUT", target).header(name, value).send().await;
            set.assert_error(400, "AccessControlListNotSupported");
        }
    }
    let fetched = http.get("/bucket/k?acl=").await.ok();
    assert_eq!(
        (fetched.xml_all("ID"), fetched.xml_all("Permission")),
        (vec![owner.clone(); 2], vec!["FULL_CONTROL".to_owned()])
    );
    put(http.request("PUT", "/bucket?ownershipControls="), &controls("MadeUp")).await.assert_error(400, "MalformedXML");
    assert_eq!(http.delete("/bucket?ownershipControls=").await.status, 204);
    as_anonymous(http, "GET", "/bucket/k").await.ok();
    let created = http.request("PUT", "/enforced").header("x-amz-object-ownership", "BucketOwnerEnforced");
    created.header("x-amz-acl", "public-read").send().await.assert_error(400, "InvalidBucketAclWithObjectOwnership");
}
