//! The default encryption of a bucket, and whether it blocks SSE-C.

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
const BLOCKED: &str = "Rule/BlockedEncryptionTypes/EncryptionType";

const OPTION: &str = "--server-side-encryption-configuration";
const BLOCKED_TEMPLATE: &str = "BlockedEncryptionTypes={EncryptionType=[{blocked}]}";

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
        let description = html! {
            (description)
            @if configuration.text(BLOCKED) == Some("SSE-C") { " Uploads with a key of the client (SSE-C) are refused." }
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
        command.template(OPTION, &format!("Rules=[{{{rule},{BLOCKED_TEMPLATE}}}]"))
    };
    let start = |command: Command| command.words("put-bucket-encryption").option("--bucket", bucket);
    let command = Command::new("aws s3api")
        .when("algorithm", "", |it| {
            let block = |it: Command| {
                start(it.words("&& aws s3api")).template(OPTION, &format!("Rules=[{{{BLOCKED_TEMPLATE}}}]"))
            };
            it.words("delete-bucket-encryption").option("--bucket", bucket).when("blocked", "SSE-C", block)
        })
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
        (Field::select("blocked", "Keys of the client (SSE-C)", [("NONE", "Allowed"), ("SSE-C", "Blocked")])
            .value(configuration.text(BLOCKED).unwrap_or("NONE"))
            .help("Only the client can read what it has encrypted with its own key. Existing objects stay readable."))
    };
    let form = Form::new(url!("bucket-encryption", bucket = bucket, bucket_key = bucket_key), "Save", command);
    Ok(Reply::dialog("Default encryption", form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let algorithm = cx.optional("algorithm");
    let blocked = cx.optional("blocked").unwrap_or("NONE");
    let key = cx.optional("key").filter(|_| algorithm == Some("aws:kms"));
    let document = html! {
        ServerSideEncryptionConfiguration { Rule {
            @if let Some(algorithm) = algorithm {
                ApplyServerSideEncryptionByDefault {
                    SSEAlgorithm { (XmlText(algorithm)) }
                    @if let Some(key) = key { KMSMasterKeyID { (XmlText(key)) } }
                }
            }
            BlockedEncryptionTypes { EncryptionType { (XmlText(blocked)) } }
            BucketKeyEnabled { (cx.flag("bucket_key")) }
        } }
    };
    // Removing the default encryption needs a DELETE, because a PUT without a default keeps the old one. If SSE-C is to be
    // blocked, send that PUT before the DELETE as well as after it, so that nothing has changed if the server refuses it.
    if algorithm.is_none() {
        if blocked != "NONE" {
            setting::put(cx, bucket, "encryption", document.clone()).await?;
        }
        setting::delete(cx, bucket, "encryption").await?;
    }
    if algorithm.is_some() || blocked != "NONE" {
        setting::put(cx, bucket, "encryption", document).await?;
    }
    Ok(Reply::done(match algorithm {
        Some(_) => "New objects are now encrypted.",
        None => "New objects are no longer encrypted by default.",
    }))
}
