//! The default encryption of a bucket.

use maud::{Markup, html};

use super::setting::{self, State, summary};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;
use crate::xml::XmlText;

const ALGORITHM: &str = "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm";
const KEY: &str = "Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID";

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = setting::get(cx, bucket, "encryption").await.map(|configuration| {
        let key = html! {
            "New objects are encrypted with the "
            @match configuration.text(KEY) {
                Some(key) => { "master key " code { (ui::text(key)) } "." }
                None => "default master key.",
            }
        };
        let description = match configuration.text(ALGORITHM) {
            Some("AES256") => summary(Tone::Good, "SSE-S3", key),
            Some(_) => summary(Tone::Good, "SSE-KMS", key),
            None => summary(Tone::Neutral, "Off", "An object is encrypted only if its upload requests it."),
        };
        let actions = setting::button(url!("bucket-encryption", bucket = bucket), "Edit", "default encryption");
        State { description, actions }
    });
    setting::row("Default encryption", "Encrypts objects at rest.", state)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let configuration = setting::get(cx, bucket, "encryption").await?;
    let bucket_key = configuration.text("Rule/BucketKeyEnabled") == Some("true");
    let put = |command: Command, key: &str| {
        let bucket_key = if bucket_key { ",BucketKeyEnabled=true" } else { "" };
        let rule = format!("ApplyServerSideEncryptionByDefault={{SSEAlgorithm={{algorithm}}{key}}}{bucket_key}");
        command.template("--server-side-encryption-configuration", &format!("Rules=[{{{rule}}}]"))
    };
    let start = |command: Command| command.words("put-bucket-encryption").option("--bucket", bucket);
    let command = Command::new("aws s3api")
        .when("algorithm", "", |it| it.words("delete-bucket-encryption").option("--bucket", bucket))
        .when("algorithm", "AES256", |it| put(start(it), ""))
        .when("algorithm", "aws:kms", |it| put(start(it), ",KMSMasterKeyID={key}").when("key", "", |it| put(it, "")));
    let algorithms =
        [("", "Off"), ("AES256", "SSE-S3: the default master key"), ("aws:kms", "SSE-KMS: a named master key")];
    let fields = html! {
        (Field::select("algorithm", "Encryption", algorithms).value(configuration.text(ALGORITHM).unwrap_or_default())
            .help("Existing objects stay as they are. An encrypted object is lost if its master key is lost."))
        div data-when="algorithm" data-equals="aws:kms" {
            (Field::text("key", "Master key").value(configuration.text(KEY).unwrap_or_default())
                .placeholder("The default master key")
                .help("The name is not checked now. If there is no such key, uploads fail."))
        }
    };
    let form = Form::new(url!("bucket-encryption", bucket = bucket, bucket_key = bucket_key), "Save", command);
    Ok(Reply::dialog("Default encryption", form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let Some(algorithm) = cx.optional("algorithm") else {
        setting::delete(cx, bucket, "encryption").await?;
        return Ok(Reply::done("New objects are no longer encrypted by default."));
    };
    let key = cx.optional("key").filter(|_| algorithm == "aws:kms");
    let document = html! {
        ServerSideEncryptionConfiguration { Rule {
            ApplyServerSideEncryptionByDefault {
                SSEAlgorithm { (XmlText(algorithm)) }
                @if let Some(key) = key { KMSMasterKeyID { (XmlText(key)) } }
            }
            BucketKeyEnabled { (cx.flag("bucket_key")) }
        } }
    };
    setting::put(cx, bucket, "encryption", document).await?;
    Ok(Reply::done("New objects are now encrypted."))
}
