//! Fills MinIO with every kind of object, bucket setting and identity.

use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cairn_harness::{S3, Seed, Server, seed};
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::xml::Element;
use md5::{Digest as _, Md5};

use super::Site;
use crate::migration::{CUSTOMER_KEY, VERSIONING, send};

pub type Headers<'a> = &'a [(&'a str, &'a str)];

pub const SSE_S3: Headers = &[("x-amz-server-side-encryption", "AES256")];
const SSE_KMS: Headers =
    &[("x-amz-server-side-encryption", "aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", "old-key")];

const PART_BYTES: usize = (5 << 20) + 1;

/// Sizes that are stored inside `xl.meta`, in two erasure blocks, and in two parts.
pub const SMALL: usize = 5000;
pub const LARGE: usize = (1 << 20) + 70_001;
pub const MULTIPART: usize = PART_BYTES + 100_000;

/// The SSE-C headers for an object whose path contains `sse-c`, and otherwise no headers.
pub fn customer_key(path: &str) -> Headers<'static> {
    if path.contains("sse-c") { &CUSTOMER_KEY } else { &[] }
}

/// Random bytes that are seeded by `size`, and that compress to about half.
pub fn body(size: usize) -> Bytes {
    let random = seed::bytes(&mut Seed(size as u64).generator(), size.div_ceil(2));
    Bytes::from(Vec::from_iter(random.chunks(1000).flat_map(|chunk| [chunk, chunk])).concat()).slice(..size)
}

/// Uploads an object, in parts if it is large. Returns the last response, or `None` if a request got no response.
pub async fn upload(s3: &S3, path: &str, size: usize, headers: Headers<'_>) -> Option<hyper::Response<Bytes>> {
    let request = async |method, query: &str, headers: Headers<'_>, body| {
        let response = s3.exchange(method, path, query, &[headers, customer_key(path)].concat(), body).await.ok()?;
        assert!(response.status().is_success(), "{path}: {response:?}");
        Some(response)
    };
    let body = body(size);
    if size <= PART_BYTES {
        return request("PUT", "", headers, body).await;
    }
    let created = Element::parse(request("POST", "uploads=", headers, Bytes::new()).await?.body()).unwrap();
    let id = format!("uploadId={}", created.text("UploadId").unwrap());
    let mut parts = String::new();
    for (number, part) in (1..).zip(body.chunks(PART_BYTES)) {
        let response = request("PUT", &format!("partNumber={number}&{id}"), &[], body.slice_ref(part)).await?;
        let etag = response.headers()["etag"].to_str().unwrap();
        parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }
    request("POST", &id, &[], format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").into()).await
}

/// Creates the bucket `data`, with a [`LARGE`] object for each key.
pub async fn add_keys(site: &Site, keys: &[&str]) {
    let s3 = site.minio.s3();
    s3.make_bucket("data").await.ok();
    for key in keys {
        upload(&s3, &format!("/data/{key}"), LARGE, &[]).await.unwrap();
    }
}

pub async fn add_objects(site: &Site) {
    let s3 = &site.minio.s3();
    let put = async |path: &str, size, headers: Headers<'_>| drop(upload(s3, path, size, headers).await.unwrap());
    s3.make_bucket("plain").await.ok();
    for (prefix, headers) in [("", &[][..]), ("sse-s3/", SSE_S3), ("sse-kms/", SSE_KMS), ("sse-c/", &[])] {
        put(&format!("/plain/{prefix}empty"), 0, headers).await;
        for (name, size) in [("small", SMALL), ("large", LARGE), ("multipart", MULTIPART)] {
            put(&format!("/plain/{prefix}{name}"), size, headers).await;
            put(&format!("/plain/{prefix}{name}.txt"), size + 1, headers).await;
        }
    }
    let stored = |key| {
        site.drives
            .iter()
            .flat_map(|drive| super::files(&drive.join(key)))
            .map(|file| file.metadata().unwrap().len())
            .sum::<u64>()
    };
    assert!(stored("plain/large.txt") < stored("plain/large") * 9 / 10, "MinIO did not compress");
    // The S3 order of these keys differs from the order of a directory walk.
    for (size, key) in ["dir/", "dir-a", "dir.b/c", "dir/a", "dir/sub/b", "dir0", "größe +%&=?.bin"].iter().enumerate()
    {
        put(&format!("/plain/{key}"), size, &[]).await;
    }
    let headers = [
        ("cache-control", "max-age=60"),
        ("content-disposition", "attachment; filename=\"a.png\""),
        ("content-encoding", "br"),
        ("content-language", "de"),
        ("content-type", "image/png"),
        ("expires", "Thu, 01 Jan 2099 00:00:00 GMT"),
        ("x-amz-meta-camera", "Model 7"),
        ("x-amz-tagging", "team=a%20b&year=2024"),
    ];
    put("/plain/headers", 10, &headers).await;
    // A copy of an object onto itself rewrites the shard index in `xl.meta`, but not the shards.
    put("/plain/self-copy", LARGE, &[]).await;
    put("/plain/self-copy", 0, &[("x-amz-copy-source", "/plain/self-copy"), ("x-amz-metadata-directive", "REPLACE")])
        .await;
    send(s3, "POST", "/plain/incomplete", "uploads=", "").await;

    s3.make_bucket("versions").await.ok();
    put("/versions/dir/a", 11, &[]).await;
    send(s3, "PUT", "/versions", "versioning=", VERSIONING).await;
    for key in ["dir/a", "gone/b", "suspended"] {
        put(&format!("/versions/{key}"), LARGE, &headers).await;
        put(&format!("/versions/{key}"), 12, SSE_S3).await;
        s3.delete("versions", key).await.ok();
    }
    put("/versions/dir/a", 13, &[]).await;
    send(s3, "PUT", "/versions", "versioning=", VERSIONING.replace("Enabled", "Suspended")).await;
    put("/versions/suspended", 14, &[]).await;

    s3.request("PUT", "/locked", "", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await.ok();
    let md5 = ("content-md5", &*BASE64_STANDARD.encode(Md5::digest(body(SMALL))));
    let until = ("x-amz-object-lock-retain-until-date", "2099-01-01T00:00:00.123Z");
    put("/locked/retained", SMALL, &[md5, ("x-amz-object-lock-mode", "COMPLIANCE"), until]).await;
    put("/locked/held", SMALL, &[md5, ("x-amz-object-lock-legal-hold", "ON")]).await;
}

pub fn run(mut mc: Command, line: &str) -> String {
    let output = mc.args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    output.stdout.escape_ascii().to_string()
}

pub fn add_settings(site: &Site) {
    let policy = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::plain/*"]}]}"#;
    std::fs::write(site.home.path().join("reader.json"), policy).unwrap();
    let commands = "anonymous set download minio/plain/dir
        tag set minio/plain owner=ops
        ilm rule add minio/versions --prefix tmp/ --expire-days 30
        encrypt set sse-s3 minio/versions
        retention set --default governance 3d minio/locked
        admin policy create minio reader reader.json
        admin user add minio alice alice-secret
        admin user add minio bob bob-secret
        admin user add minio disabled disabled-secret
        admin policy attach minio readwrite --user alice
        admin group add minio readers bob disabled
        admin policy attach minio reader --group readers
        admin user disable minio disabled
        admin user svcacct add minio alice --access-key service --secret-key service-secret
        admin user svcacct add minio alice --access-key limited --secret-key limited-secret --policy reader.json
        admin user svcacct add minio minio-root --access-key of-root --secret-key of-root-secret";
    for line in commands.lines() {
        let mut mc = site.minio.mc();
        mc.current_dir(site.home.path());
        run(mc, line);
    }
}

pub async fn assert_settings(server: &Server) {
    let s3 = &server.s3();
    assert_eq!(server.credentials().secret_key, cairn_harness::Minio::SECRET_KEY);
    for (bucket, query, field, expected) in [
        ("/plain", "tagging=", "TagSet/Tag/Value", "ops"),
        ("/versions", "versioning=", "Status", "Suspended"),
        ("/versions", "lifecycle=", "Rule/Expiration/Days", "30"),
        ("/versions", "encryption=", "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm", "AES256"),
        ("/locked", "object-lock=", "Rule/DefaultRetention/Days", "3"),
    ] {
        assert_eq!(send(s3, "GET", bucket, query, "").await.text(field), Some(expected), "{query}");
    }
    assert_eq!(s3.get_unsigned("/plain/dir/a").await.status(), Some(200));
    assert_eq!(s3.get_unsigned("/plain/small").await.status(), Some(403));
    assert_eq!(s3.get("plain", "sse-c/small").await.status(), Some(400));
    for (keys, expected) in
        [("alice service of-root", [200, 200]), ("bob limited", [200, 403]), ("disabled", [403, 403])]
    {
        for key in keys.split(' ') {
            let user =
                S3::new(server.endpoint(), Credentials { access_key: key.into(), secret_key: format!("{key}-secret") });
            let responses = [user.get("plain", "small").await, user.get("locked", "held").await];
            assert_eq!(responses.map(|it| it.status().unwrap()), expected, "{key}");
        }
    }
    let locked = send(s3, "GET", "/locked", "prefix=retained&versions=", "").await;
    let query = format!("versionId={}", locked.text("Version/VersionId").unwrap());
    assert_eq!(s3.request("DELETE", "/locked/retained", &query, &[], Bytes::new()).await.status(), Some(403));
}
