//! Publishes a bucket as a website, and manages the website's host names.

use cairn_admin_api::api::website::HostRequest;
use cairn_admin_api::api::website::describe_host;
use cairn_admin_api::client::ClientError;
use cairn_admin_api::endpoints;
use cairn_apply::ServerError;
use cairn_apply::website::{self, Publication, WebsiteOptions};
use cairn_core::BucketName;
use cairn_gateway::host::canonical_name;
use http::StatusCode;
use maud::{Markup, html};

use super::setting::{self, State, summary};
use super::{public_access, quota};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

const MANAGE_HOSTS: &str = "cairn:ManageWebsiteHosts";

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    setting::row("Website", "Serves the objects as pages, at a host name of their own.", state(cx, bucket).await)
}

async fn state(cx: &Context<'_>, bucket: &str) -> Result<State> {
    let website = setting::get(cx, bucket, "website").await?;
    let listed = if cx.may("cairn:ListBuckets") { Some(quota::usage(cx, bucket).await?) } else { None };
    let (hosts, unserved) = listed.map(|listed| (listed.hosts, listed.unserved_hosts)).unwrap_or_default();
    let is_on = !website.children.is_empty();
    let description = html! {
        @if let Some(index) = website.all("IndexDocument").next().and_then(|document| document.text("Suffix")) {
            (summary(Tone::Info, "On", html! { "Public objects are served as pages. A folder shows its " code { (ui::text(index)) } "." }))
        } @else if is_on {
            (summary(Tone::Info, "On", "Every request is redirected to another host."))
        } @else {
            (summary(Tone::Neutral, "Off", "The bucket is not served as a website."))
        }
        @for host in &hosts {
            p {
                "Host name " code { (describe_host(host, &unserved)) } " "
                @if cx.may(MANAGE_HOSTS) { (setting::button(url!("website-host-remove", host = host), "Remove", host)) }
            }
        }
    };
    let publish = url!("bucket-website", bucket = bucket);
    let actions = html! {
        @if is_on {
            (setting::button(publish, "Change", "website"))
            (setting::button(url!("bucket-unpublish", bucket = bucket), "Unpublish", "website"))
        } @else {
            (setting::button(publish, "Publish", "website"))
        }
    };
    Ok(State { description, actions })
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let name = BucketName::new(bucket).map_err(Error::invalid)?;
    let plan = Box::pin(Publication::plan(cx, &name, &WebsiteOptions::default())).await.map_err(failure)?;
    let mut command = Command::new("cairn website publish").arg(bucket);
    if cx.may(MANAGE_HOSTS) {
        command = command.field("--host", "host");
    }
    let command = command.field("--index", "index").field("--error", "error").words("--yes");
    let fields = html! {
        (public_access::exposure_warning("read every object of this bucket"))
        @for warning in &plan.warnings { (ui::notice(Tone::Warning, html! { p { (ui::text(warning)) } })) }
        @if cx.may(MANAGE_HOSTS) {
            (Field::text("host", "Add a host name").placeholder("www.example.org")
                .help("Point this name to the server's S3 port, or to its proxy."))
        } @else {
            p.muted { "An administrator can give the website a host name." }
        }
        (Field::text("index", "Index page").value(&plan.index)
            .required().help("The page that is shown for a folder."))
        (Field::text("error", "Error page").value(&plan.error)
            .required().help("The page that is shown in place of a missing one."))
    };
    let form = Form::new(url!("bucket-website", bucket = bucket), "Publish", command).confirm(bucket);
    Ok(Reply::dialog("Publish as a website", form.fields(fields)))
}

pub async fn publish(cx: &Context<'_>) -> Result<Reply> {
    let bucket = BucketName::new(cx.required("bucket")?).map_err(Error::invalid)?;
    let host = cx.optional("host").map(str::trim).filter(|host| !host.is_empty());
    // The admin API cannot make this check, because it does not see the address that the browser has used.
    if host.is_some_and(|host| canonical_name(host) == canonical_name(cx.address.host())) {
        return Err(Error::invalid("that is the name of this console. A website needs a name of its own"));
    }
    let options = WebsiteOptions {
        index: cx.optional("index").map(str::to_owned),
        error: cx.optional("error").map(str::to_owned),
        hosts: Vec::from_iter(host.map(str::to_owned)),
    };
    let publication = Box::pin(Publication::plan(cx, &bucket, &options)).await.map_err(failure)?;
    publication.execute(cx).await.map_err(failure)?;
    Ok(Reply::done("Published the website. The bucket is public."))
}

pub async fn unpublish_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn website unpublish").arg(bucket).words("--yes");
    let form = Form::new(url!("bucket-unpublish", bucket = bucket), "Unpublish", command).dangerous();
    let body = html! {
        p { "This removes the website configuration and the public access, so links to the bucket stop working." }
        p { "The objects remain. So do the host names, which then respond with 404." }
    };
    Ok(Reply::dialog("Unpublish the website", form.fields(body)))
}

pub async fn unpublish(cx: &Context<'_>) -> Result<Reply> {
    let bucket = BucketName::new(cx.required("bucket")?).map_err(Error::invalid)?;
    Ok(Reply::done(match Box::pin(website::unpublish(cx, &bucket)).await.map_err(failure)? {
        true => "Unpublished the website. The bucket is still public, because of its policy or its ACL.",
        false => "Unpublished the website. The bucket is not public.",
    }))
}

pub async fn host_removal_dialog(cx: &Context<'_>) -> Result<Reply> {
    let host = cx.required("host")?;
    let command = Command::new("cairn website rm-host").arg(host);
    let form = Form::new(url!("website-host-remove", host = host), "Remove", command).dangerous();
    let body = html! {
        p {
            "If " code { (ui::text(host)) } " still points to this server, it then leads to the S3 endpoint. Remove it from DNS or "
            "from the proxy first."
        }
    };
    Ok(Reply::dialog("Remove the host name", form.fields(body)))
}

pub async fn remove_host(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::REMOVE_WEBSITE_HOST, &HostRequest { host: cx.required("host")?.to_owned() }).await?;
    Ok(Reply::done("Removed the host name."))
}

fn failure(error: ServerError) -> Error {
    match error {
        ServerError::Request(ClientError::Http { status, code, message, .. }) => {
            Error { status: StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), code, message }
        }
        ServerError::Impossible(reason) => Error::invalid(reason),
        other => Error::new(StatusCode::BAD_GATEWAY, other),
    }
}
