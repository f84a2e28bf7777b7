//! The steps by which the console handles a request.
//!
//! ```text
//! check Host and Origin -+-> asset
//!                        +-> login pages
//!                        +-> cookie -> quorum? -+-- yes -> check the login -> read the form -> handler -> response
//!                                               +-- no --> check the login against stale rows -> the read-only cluster page
//! ```

mod response;

use std::sync::Arc;

use cairn_admin_api::api::quorum::NoQuorumReport;
use cairn_core::{Clock, ClusterId};
use cairn_gateway::frontend::{Body, Client, Frontend};
use cairn_identity::Directory;
use cairn_identity::login::Logins;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use prometheus_client::registry::Registry;

use crate::config::ConsoleConfig;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::url::{Url, url};
use crate::visit::{CookieKind, Site, Visit};
use crate::{assets, pages};

/// The console of one node. Serve it with [`Gateway::serve_frontend`](cairn_gateway::Gateway::serve_frontend).
#[derive(Debug)]
pub struct Console {
    site: Arc<Site>,
}

impl Console {
    pub fn new(config: ConsoleConfig, cluster: ClusterId, directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Self {
        let cluster = blake3::hash(cluster.to_string().as_bytes()).to_hex()[..8].to_owned();
        let site = Site {
            config,
            logins: Logins::new(directory),
            clock,
            cluster,
            login_counts: Default::default(),
            archive_counts: Default::default(),
        };
        Self { site: Arc::new(site) }
    }

    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register("console_logins", "Attempts to log in to the console", self.site.login_counts.clone());
        registry.register("console_archives", "Downloads of ZIP archives", self.site.archive_counts.clone());
    }
}

impl Frontend for Console {
    fn handle(self: Arc<Self>, request: Request<Body>, client: Client) -> BoxFuture<'static, Response<Body>> {
        Box::pin(async move {
            let wants_json = request.headers().contains_key("x-cairn-fetch");
            match Visit::new(Arc::clone(&self.site), request, client) {
                Ok(mut visit) => {
                    let served = serve(&mut visit).await;
                    response::finish(&visit, served.unwrap_or_else(|error| response::render(&visit, None, Err(error))))
                }
                Err(error) => response::rejected(&error, wants_json),
            }
        })
    }
}

async fn serve(visit: &mut Visit) -> Result<Response<Body>> {
    let route = visit.route().to_owned();
    let method = if visit.head.method == Method::HEAD { Method::GET } else { visit.head.method.clone() };
    if let Some(asset) = assets::find(&route).filter(|_| method == Method::GET) {
        return Ok(response::asset(visit, asset));
    }
    if visit.address.has_path() && format!("{}/", visit.head.uri.path()) == visit.address.path {
        // The console's path was requested without its final slash. Redirect, because relative links need that slash.
        return response::redirect(&visit.address.path);
    }
    if let Some(handler) = pages::login::find(&method, &route) {
        visit.read_form(false).await?;
        return Ok(response::render(visit, None, handler(visit).await));
    }
    let not_found = || Error::new(StatusCode::NOT_FOUND, "the console has no such page");
    let handler = pages::find(&method, &route).ok_or_else(not_found)?;

    let site = Arc::clone(&visit.site);
    let resumed = match site.logins.open_cookie(&visit.cookie(CookieKind::Login)?) {
        Ok(cookie) => {
            let report = visit.client.report_without_quorum().await;
            site.logins.resume(cookie).map(|login| (Arc::new(login), report))
        }
        Err(error) => Err(error),
    };
    let (login, report) = match resumed.map_err(Error::from) {
        Err(error) if error.status == StatusCode::UNAUTHORIZED && method == Method::GET && !visit.is_fetch() => {
            let next = Url::parse(&format!("{route}?{}", visit.head.uri.query().unwrap_or_default()));
            let login = next.map_or_else(|| url!("login"), |next| url!("login", next = next));
            return Ok(response::render(visit, None, Ok(Reply::Redirect(login))));
        }
        resumed => resumed?,
    };
    // Background requests, such as automatic refreshes, do not extend the login, so that an idle login expires. They do while
    // there is no quorum, because the user could not log in again then.
    if !visit.is_background() || report.is_some() {
        visit.set_cookie(CookieKind::Login, &site.logins.cookie(&login))?;
    }
    visit.client.admit(&login.principal)?;
    visit.read_form(true).await?;
    let context = Context::new(visit, &login);
    let reply = match report {
        None => handler(&context).await,
        Some(report) => without_quorum(&context, &report),
    };
    Ok(response::render(visit, Some(&context), reply))
}

/// Responds while there is no quorum. The login was checked against rows that may be stale, so this may reveal only what
/// `cairn status` reveals without a quorum.
fn without_quorum(context: &Context<'_>, report: &[u8]) -> Result<Reply> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    if !context.may("cairn:GetStatus") {
        return Err(Error::new(status, "the cluster is unavailable because too many of its nodes are down"));
    }
    let report: NoQuorumReport = serde_json::from_slice(report).map_err(|_| Error::from_response(status, report))?;
    let is_page = matches!(context.head.method, Method::GET | Method::HEAD)
        && context.wants_page()
        && !pages::is_download(context.route());
    if is_page { Ok(pages::without_quorum(&report).into()) } else { Err(Error::new(status, report.message)) }
}
