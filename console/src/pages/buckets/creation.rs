//! Creating a bucket.

use http::{Method, StatusCode};
use maud::html;

use super::versioning;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

pub async fn dialog(_: &Context<'_>) -> Result<Reply> {
    let command = Command::new("aws s3api create-bucket")
        .field("--bucket", "bucket")
        .when("lock", "true", |it| it.words("--object-lock-enabled-for-bucket"))
        .when("versioning", "true", |it| {
            let it = it.words("&& aws s3api put-bucket-versioning").field("--bucket", "bucket");
            it.words("--versioning-configuration Status=Enabled")
        });
    let fields = html! {
        (Field::text("bucket", "Bucket name").required()
            .help("3 to 63 lower-case letters, digits, periods and hyphens. It cannot be changed later."))
        (Field::checkbox("versioning", "Versioning", false)
            .help("Keeps overwritten and deleted objects as versions that can be restored."))
        (Field::checkbox("lock", "Object Lock", false)
            .help("Allows versions to be protected from deletion. It enables versioning, and cannot be disabled."))
    };
    Ok(Reply::dialog("Create a bucket", Form::new(url!("bucket-create"), "Create bucket", command).fields(fields)))
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?.trim();
    // CreateBucket succeeds for an existing bucket of the same account, whose versioning would then be changed.
    match cx.bucket(Method::HEAD, bucket).send().await {
        Err(error) if error.status == StatusCode::NOT_FOUND => {}
        Err(error) if !error.is_denied() => return Err(error),
        _ => return Err(Error::new(StatusCode::CONFLICT, format!("a bucket named {bucket} already exists"))),
    }
    let request = cx.bucket(Method::PUT, bucket).header("x-amz-bucket-object-lock-enabled", cx.flag("lock"));
    request.body("").send().await?;
    let objects = url!("objects", bucket = bucket);
    if cx.flag("versioning")
        && !cx.flag("lock")
        && let Err(error) = versioning::put(cx, bucket, "Enabled").await
    {
        let body = html! {
            (ui::notice(Tone::Warning, html! {
                p { strong { "The bucket " (bucket) " was created, but enabling versioning failed." } }
                p { (ui::text(&error.sentence())) }
            }))
            div.actions {
                a.button.primary href=(url!("bucket-settings", bucket = bucket)) { "Open its settings" }
                a.button href=(objects) { "Open the bucket" }
            }
        };
        return Ok(Reply::dialog("Bucket created", body));
    }
    Ok(Reply::done_and_go(format!("Created the bucket {bucket}."), objects))
}
