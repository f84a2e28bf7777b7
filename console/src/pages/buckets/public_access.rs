//! Anonymous access: one statement of the bucket policy that allows reading, and the public access block that overrides it.

use cairn_admin_api::grant::{
    PUBLIC_READ_SID, SPECIAL, public_read_prefix as prefix_of, public_read_statement as statement,
};
use cairn_s3_client::ESCAPED;
use maud::{Markup, Render, html};
use percent_encoding::utf8_percent_encode;
use serde_json::Value;

use super::json::{elements, to_xml};
use super::policy;
use super::setting::{self, State, summary};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;
use crate::xml::Element;

const BLOCK: &str = "publicAccessBlock";

/// The settings of a public access block, and their effects.
const BLOCK_SETTINGS: [(&str, &str); 4] = [
    ("BlockPublicAcls", "New public ACLs are rejected."),
    ("IgnorePublicAcls", "Public ACLs are ignored."),
    ("BlockPublicPolicy", "New public policies are rejected."),
    ("RestrictPublicBuckets", "A public policy grants no anonymous access."),
];

fn public_prefix(bucket: &str, policy: &Value) -> Option<String> {
    elements(&policy["Statement"]).iter().find_map(|statement| prefix_of(bucket, statement))
}

fn other_statements(bucket: &str, policy: &Value) -> Vec<Value> {
    elements(&policy["Statement"]).iter().filter(|it| prefix_of(bucket, it).is_none()).cloned().collect()
}

fn is_set(block: &Element, name: &str) -> bool {
    block.text(name) == Some("true")
}

/// Whether S3 reports the bucket as public. That takes into account its policy, its ACL and its public access block.
async fn is_public(cx: &Context<'_>, bucket: &str) -> Result<bool> {
    Ok(is_set(&setting::get(cx, bucket, "policyStatus").await?, "IsPublic"))
}

/// Whether the bucket is public and the user is allowed to know that.
pub async fn is_known_public(cx: &Context<'_>, bucket: &str) -> Result<bool> {
    if !cx.may("s3:GetBucketPolicyStatus") {
        return Ok(false);
    }
    is_public(cx, bucket).await.or_else(|error| if error.is_denied() { Ok(false) } else { Err(error) })
}

/// Warns that a folder may be public, unless the bucket is private or is known to publish only other folders.
pub async fn folder_warning(cx: &Context<'_>, bucket: &str, folder: &str) -> Result<Markup> {
    if !is_known_public(cx, bucket).await? {
        return Ok(html! {});
    }
    let (policy, acl) = match futures::try_join!(policy::load(cx, bucket), setting::get(cx, bucket, "acl")) {
        Ok((policy, acl)) => (policy::parse(&policy)?, acl),
        Err(error) if error.is_denied() => return Ok(public_warning(bucket, "")),
        Err(error) => return Err(error),
    };
    let grants = acl.all("AccessControlList").flat_map(|list| list.all("Grant"));
    let has_group_grant = grants.flat_map(|grant| grant.all("Grantee")).any(|grantee| grantee.text("URI").is_some());
    let is_only_grant = elements(&policy["Statement"]).len() == 1 && !has_group_grant;
    let prefix = public_prefix(bucket, &policy).filter(|_| is_only_grant).unwrap_or_default();
    Ok(html! { @if prefix.starts_with(folder) || folder.starts_with(&prefix) { (public_warning(bucket, &prefix)) } })
}

fn public_warning(bucket: &str, prefix: &str) -> Markup {
    let link = format!("{}#public-access", url!("bucket-settings", bucket = bucket));
    let text = html! {
        @if prefix.is_empty() {
            strong { "This bucket is public. " } "Its policy or its ACL lets anyone access some or all of it. "
        } @else {
            strong { "A part of this bucket is public. " } "Anyone can " (readable_objects(prefix)) ". "
        }
        a href=(link) { "Review public access" }
    };
    ui::notice(Tone::Danger, text)
}

/// The reply after a successful change: `message`, followed by whether the bucket is now public, if the user may know that.
pub async fn done(cx: &Context<'_>, bucket: &str, message: &str) -> Reply {
    Reply::done(match is_public(cx, bucket).await {
        Ok(true) => format!("{message} The bucket is public."),
        Ok(false) => format!("{message} The bucket is not public."),
        Err(error) if error.is_denied() => message.to_owned(),
        Err(error) => format!("{message} Checking whether the bucket is public failed: {error}"),
    })
}

pub fn exposure_warning(what: impl Render) -> Markup {
    ui::notice(
        Tone::Danger,
        html! {
            p { strong { "Anyone who can reach this server will be able to " (what) ", without logging in." } }
            p { "This includes objects that are uploaded later. Downloaded copies cannot be revoked." }
        },
    )
}

fn readable_objects(prefix: &str) -> Markup {
    html! { "read every object" @if !prefix.is_empty() { " whose key begins with " code { (ui::text(prefix)) } } }
}

fn public_url(cx: &Context<'_>, bucket: &str, prefix: &str) -> Markup {
    html! {
        @if let Some(endpoint) = cx.s3_endpoint() {
            @let path = utf8_percent_encode(prefix, ESCAPED);
            (ui::copyable("Public URL", format!("{}/{bucket}/{path}", endpoint.origin())))
            small { "Append the rest of an object's key. This setting does not allow listing the bucket." }
        }
    }
}

/// The warning for the top of the settings page, and the rows for public access and the public access block.
pub async fn warning_and_rows(cx: &Context<'_>, bucket: &str) -> (Markup, Markup) {
    let (is_public, policy, block) =
        futures::join!(is_public(cx, bucket), policy::load(cx, bucket), setting::get(cx, bucket, BLOCK));
    let warning = html! { @if matches!(is_public, Ok(true)) { (public_warning(bucket, "")) } };
    let policy = policy.and_then(|text| policy::parse(&text));
    let state = is_public.map(|is_public| state(cx, bucket, is_public, policy.as_ref().ok()));
    let block = block.map(|block| block_state(bucket, &block));
    let rows = html! {
        span #public-access {}
        (setting::row("Public access", "Lets anyone read objects without a key.", state))
        (setting::row("Public access block", "Overrides public policies and ACLs.", block))
    };
    (warning, rows)
}

/// The state of the "Public access" row. `policy` is `None` if it could not be read; the policy's own row reports that error.
fn state(cx: &Context<'_>, bucket: &str, is_public: bool, policy: Option<&Value>) -> State {
    let prefix = policy.and_then(|policy| public_prefix(bucket, policy));
    let description = match (is_public, &prefix) {
        (true, Some(prefix)) => html! {
            (summary(Tone::Danger, "Public", html! { "Anyone can " (readable_objects(prefix)) "." }))
            (public_url(cx, bucket, prefix))
        },
        (true, None) => summary(
            Tone::Danger,
            "Public",
            "The bucket policy or the ACL grants access to anyone. Change it, or block public access.",
        ),
        (false, Some(_)) => summary(Tone::Good, "Private", "The public access block overrides the public statement."),
        (false, None) => summary(Tone::Good, "Private", "Neither the policy nor the ACL of the bucket is public."),
    };
    let actions = match (policy, prefix) {
        (None, _) => html! {},
        (_, Some(_)) => ui::dialog_button(url!("bucket-private", bucket = bucket), "small", "Make private"),
        (_, None) => ui::dialog_button(url!("bucket-public", bucket = bucket), "small", "Make public"),
    };
    State { description, actions }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let fields = html! {
        p { "This adds a statement to the bucket policy that lets anyone download objects. You confirm it next." }
        (Field::text("prefix", "Key prefix").placeholder("All objects")
            .help("To publish only one folder, end its name with a slash, as in images/."))
    };
    let action = url!("bucket-public", bucket = cx.required("bucket")?);
    Ok(Reply::dialog("Make objects public", setting::review_form(action, fields)))
}

pub async fn review(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.required("bucket")?, cx.optional("prefix").unwrap_or_default());
    match setting::get(cx, bucket, BLOCK).await {
        Ok(block) if is_set(&block, "BlockPublicPolicy") || is_set(&block, "RestrictPublicBuckets") => {
            return Err(Error::invalid("the public access block of this bucket prevents this. Remove the block first"));
        }
        Err(error) if !error.is_denied() => return Err(error),
        _ => {}
    }
    let old = policy::load(cx, bucket).await?;
    let document = policy::parse(&old)?;
    if prefix.contains(SPECIAL) && document["Version"] != policy::VERSION {
        return Err(Error::invalid(format!("a prefix with *, ? or $ needs a policy of version {}", policy::VERSION)));
    }
    let mut statements = other_statements(bucket, &document);
    statements.push(statement(bucket, prefix));
    let (form, field) =
        policy::replacement(bucket, &old, &policy::with_statements(&document, statements), "Make public")?;
    let body = html! { (field) (exposure_warning(readable_objects(prefix))) (public_url(cx, bucket, prefix)) };
    Ok(Reply::dialog("Make objects public", form.confirm(bucket).fields(body)))
}

pub async fn private_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let old = policy::load(cx, bucket).await?;
    let document = policy::parse(&old)?;
    let others = other_statements(bucket, &document);
    let new = if others.is_empty() { String::new() } else { policy::with_statements(&document, others) };
    let (form, field) = policy::replacement(bucket, &old, &new, "Make private")?;
    let body = html! {
        (field)
        p {
            "This removes the statement " code { (PUBLIC_READ_SID) } " from the bucket policy, so links that depend on it stop "
            "working. Other statements and ACLs stay as they are."
        }
    };
    Ok(Reply::dialog("Make objects private", form.fields(body)))
}

fn block_state(bucket: &str, block: &Element) -> State {
    let effects: Vec<&str> = BLOCK_SETTINGS.iter().filter(|it| is_set(block, it.0)).map(|it| it.1).collect();
    let is_complete = effects.len() == BLOCK_SETTINGS.len();
    let description = match effects.len() {
        0 => summary(Tone::Neutral, "Off", "A policy or an ACL can make the bucket or single objects public."),
        _ if is_complete => summary(Tone::Good, "On", "No policy and no ACL can make anything public."),
        _ => summary(Tone::Info, "Partial", effects.join(" ")),
    };
    let button = |block: bool, verb| {
        setting::button(url!("bucket-block", bucket = bucket, block = block), verb, "public access")
    };
    let actions =
        html! { @if !is_complete { (button(true, "Block")) } @if !effects.is_empty() { (button(false, "Unblock")) } };
    State { description, actions }
}

pub async fn block_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let action = url!("bucket-block", bucket = bucket, block = cx.flag("block"));
    if !cx.flag("block") {
        let command = Command::new("aws s3api delete-public-access-block").option("--bucket", bucket);
        let warning = "If the bucket or an object has a public policy or ACL, it becomes public immediately.";
        let form = Form::new(action, "Unblock", command).confirm(bucket);
        return Ok(Reply::dialog("Unblock public access", form.fields(ui::notice(Tone::Warning, warning))));
    }
    let configuration = BLOCK_SETTINGS.map(|(name, _)| format!("{name}=true")).join(",");
    let command = Command::new("aws s3api put-public-access-block").option("--bucket", bucket);
    let form = Form::new(action, "Block", command.option("--public-access-block-configuration", configuration));
    let body = html! {
        ul { @for (_, effect) in BLOCK_SETTINGS { li { (effect) } } }
        p { "Public URLs stop working. Presigned URLs are not affected." }
    };
    Ok(Reply::dialog("Block public access", form.fields(body)))
}

pub async fn block(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    if !cx.flag("block") {
        setting::delete(cx, bucket, BLOCK).await?;
        return Ok(done(cx, bucket, "Removed the public access block.").await);
    }
    let settings = BLOCK_SETTINGS.map(|(name, _)| (name, true)).into_iter().collect();
    let document = to_xml("PublicAccessBlockConfiguration", &settings).to_string();
    setting::put(cx, bucket, BLOCK, document).await?;
    Ok(Reply::done("Public access is blocked."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unedited_statements_are_recognized() {
        for prefix in ["", "a/", "*?$", "${aws:username}"] {
            assert_eq!(prefix_of("b", &statement("b", prefix)).as_deref(), Some(prefix));
        }
        let mut edited = statement("b", "a/");
        edited["Action"] = "s3:*".into();
        assert_eq!(prefix_of("b", &edited), None);
    }
}
