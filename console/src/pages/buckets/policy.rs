//! The bucket policy. A change that makes the bucket public needs a typed confirmation.

use cairn_admin_api::format::counted;
use cairn_iam::policy::{POLICY_BYTES_MAX, Policy, PolicyKind, S3_ARN_PREFIX};
use http::Method;
use maud::{Markup, html};
use serde_json::{Value, json};

use super::json::{self, elements};
use super::public_access;
use super::setting::{self, State, revision};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

/// The version of the policy language that supports policy variables.
pub const VERSION: &str = "2012-10-17";

/// The text of the policy. It is empty if the bucket has none.
pub async fn load(cx: &Context<'_>, bucket: &str) -> Result<String> {
    match cx.bucket(Method::GET, bucket).query("policy", "").bytes().await {
        Ok(text) => String::from_utf8(text.into()).map_err(Error::internal),
        Err(error) if error.code == "NoSuchBucketPolicy" => Ok(String::new()),
        Err(error) => Err(error),
    }
}

/// An empty text is a policy without statements.
pub fn parse(text: &str) -> Result<Value> {
    if text.trim().is_empty() {
        return Ok(json!({ "Version": VERSION }));
    }
    text.parse().map_err(|error| Error::invalid(format!("the policy is not valid JSON: {error}")))
}

/// The text of `policy` with its statements replaced by `statements`.
pub fn with_statements(policy: &Value, statements: Vec<Value>) -> String {
    let mut policy = json::members(policy);
    policy.insert("Statement".to_owned(), statements.into());
    indented(&policy.into())
}

/// Indents a policy unless it is long, because indentation counts toward the size limit.
fn indented(policy: &Value) -> String {
    Some(format!("{policy:#}")).filter(|text| text.len() <= POLICY_BYTES_MAX).unwrap_or_else(|| policy.to_string())
}

/// A policy that is stored on one line is indented. Any other keeps the layout that its author chose.
fn readable(text: &str) -> String {
    text.parse().ok().filter(|_| !text.contains('\n')).map_or_else(|| text.to_owned(), |policy| indented(&policy))
}

/// Whether the policy `text` would make the bucket public. False for an invalid policy, which the gateway would reject.
fn is_public(cx: &Context<'_>, bucket: &str, text: &str) -> bool {
    let parse = |account| Policy::parse(text, PolicyKind::Bucket(bucket), account, |_| {}).ok();
    cx.login.principal.account().and_then(parse).is_some_and(|policy| policy.is_public())
}

fn templates(cx: &Context<'_>, bucket: &str) -> [(&'static str, Value); 4] {
    let resources = [format!("{S3_ARN_PREFIX}{bucket}"), format!("{S3_ARN_PREFIX}{bucket}/*")];
    let account = cx.login.principal.account().map(|account| account.to_string()).unwrap_or_default();
    let user = json!({ "AWS": format!("arn:aws:iam::{account}:user/USER_NAME") });
    let allow =
        |actions: &[&str]| json!({ "Effect": "Allow", "Principal": user, "Action": actions, "Resource": resources });
    let read = ["s3:ListBucket", "s3:GetObject"];
    let write = ["s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"];
    let network = json!({
        "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resources[1],
        "Condition": { "IpAddress": { "aws:SourceIp": "192.0.2.0/24" } },
    });
    let tls = json!({
        "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources,
        "Condition": { "Bool": { "aws:SecureTransport": "false" } },
    });
    [
        ("A user may read", allow(&read)),
        ("A user may read and write", allow(&[&read[..], &write[..]].concat())),
        ("A network may read", network),
        ("Require TLS", tls),
    ]
}

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = load(cx, bucket).await.and_then(|text| {
        let edit = url!("bucket-policy", bucket = bucket);
        if text.is_empty() {
            let description = setting::summary(Tone::Neutral, "None", "Only identity policies and ACLs grant access.");
            return Ok(State { description, actions: setting::button(edit, "Add", "bucket policy") });
        }
        let description = html! {
            details {
                summary { (counted(elements(&parse(&text)?["Statement"]).len(), "statement")) }
                (ui::copyable("Policy", html! { @for line in readable(&text).lines() { (ui::text(line)) "\n" } }))
            }
        };
        let remove = url!("bucket-policy-remove", bucket = bucket);
        let actions = html! {
            (setting::button(edit, "Edit", "bucket policy")) (setting::button(remove, "Remove", "bucket policy"))
        };
        Ok(State { description, actions })
    });
    setting::row("Bucket policy", "Allows or denies access to this bucket.", state)
}

fn editor(cx: &Context<'_>, bucket: &str, revision: &str, text: &str) -> Reply {
    let command = Command::new("aws s3api put-bucket-policy").option("--bucket", bucket).field("--policy", "policy");
    let fields = html! {
        (Field::code("policy", "Policy", 14).value(text).required()
            .help("After adding a statement, replace its example user name or network."))
        div.actions {
            span.muted { "Add a statement:" }
            @for (label, _) in templates(cx, bucket) {
                @let action = url!("bucket-policy-draft", bucket = bucket, revision = revision, template = label);
                button.small formaction=(action) formnovalidate { (label) }
            }
        }
    };
    let form = Form::new(url!("bucket-policy", bucket = bucket, revision = revision), "Save", command);
    Reply::dialog("Bucket policy", form.fields(fields))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let text = load(cx, bucket).await?;
    Ok(editor(cx, bucket, &revision(&text), &readable(&text)))
}

/// Shows the posted text in the editor, and adds the statement of a template at the top, where it is visible.
pub async fn draft(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, mut text) = (cx.required("bucket")?, cx.optional("policy").unwrap_or_default().to_owned());
    if let Some((_, statement)) = templates(cx, bucket).into_iter().find(|it| cx.optional("template") == Some(it.0)) {
        let policy = parse(&text)?;
        text = with_statements(&policy, [&[statement], elements(&policy["Statement"])].concat());
    }
    Ok(editor(cx, bucket, cx.required("revision")?, &text))
}

/// A form that replaces the policy `old` with `new`, and the hidden field that it needs. An empty `new` removes the policy.
pub fn replacement(bucket: &str, old: &str, new: &str, label: &str) -> Result<(Form, Markup)> {
    let (route, command) = if new.is_empty() {
        ("bucket-policy-remove", Command::new("aws s3api delete-bucket-policy").option("--bucket", bucket))
    } else {
        let command = Command::new("aws s3api put-bucket-policy").option("--bucket", bucket);
        ("bucket-policy", command.option("--policy", parse(new)?))
    };
    let form = Form::new(url!(route, bucket = bucket, revision = revision(old)), label, command);
    Ok((form, html! { input type="hidden" name="policy" value=(new); }))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, new) = (cx.required("bucket")?, cx.required("policy")?);
    let old = load(cx, bucket).await?;
    setting::check_revision(cx, &revision(&old))?;
    if cx.optional("confirmation") != Some(bucket) && is_public(cx, bucket, new) && !is_public(cx, bucket, &old) {
        let (form, field) = replacement(bucket, &old, new, "Make public")?;
        let back = url!("bucket-policy-draft", bucket = bucket, revision = revision(&old));
        let warning =
            public_access::exposure_warning(html! { "do what this policy allows to the principal " code { "*" } });
        let body = form.confirm(bucket).secondary(back, "Back").fields(html! { (field) (warning) });
        return Ok(Reply::dialog("This policy makes the bucket public", body));
    }
    setting::put(cx, bucket, "policy", new).await?;
    Ok(public_access::done(cx, bucket, "Saved the bucket policy.").await)
}

pub async fn removal_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let (form, _) = replacement(bucket, &load(cx, bucket).await?, "", "Remove")?;
    let body = html! { p { "Access that only this policy allows ends, and what it denies is no longer denied." } };
    Ok(Reply::dialog("Remove the bucket policy", form.dangerous().fields(body)))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    setting::check_revision(cx, &revision(&load(cx, bucket).await?))?;
    setting::delete(cx, bucket, "policy").await?;
    Ok(public_access::done(cx, bucket, "Removed the bucket policy.").await)
}
