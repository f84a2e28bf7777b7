//! The routes of the console. Each module has the pages and actions of one section, and lists them in its `ROUTES`.
//!
//! A GET never changes anything. The form fields of a POST are parsed into the request's parameters. The body of a PUT is left
//! for its handler to read.

mod access;
mod activity;
mod buckets;
mod cluster;
pub mod login;
mod objects;
mod overview;
mod space;
mod transfers;

use futures::future::BoxFuture;
use http::Method;

pub use self::cluster::without_quorum;
pub use self::objects::is_download;
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;

pub type Handler = for<'a> fn(&'a Context<'a>) -> BoxFuture<'a, Result<Reply>>;

/// A method, a path of lower-case letters and hyphens, and its handler.
pub struct Route<H = Handler>(Method, &'static str, H);

/// `routes![GET "buckets" => list, POST "bucket-create" => create]`
macro_rules! routes {
    ($($method:ident $path:literal => $handler:path),* $(,)?) => {
        &[$($crate::pages::Route(http::Method::$method, $path, |context| Box::pin($handler(context)))),*]
    };
}
use routes;

fn all() -> impl Iterator<Item = &'static Route> {
    [
        overview::ROUTES,
        cluster::ROUTES,
        buckets::ROUTES,
        objects::ROUTES,
        space::ROUTES,
        transfers::ROUTES,
        access::ROUTES,
        activity::ROUTES,
    ]
    .into_iter()
    .flatten()
}

/// Finds a route that needs a login.
pub fn find(method: &Method, path: &str) -> Option<Handler> {
    all().find(|route| route.0 == method && route.1 == path).map(|route| route.2)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::url::Url;

    #[test]
    fn routes_are_unique_single_segments() {
        let mut seen = BTreeSet::new();
        for Route(method, path, _) in all() {
            assert!(path.is_empty() || Url::parse(path).is_some(), "{path}");
            assert!(seen.insert((method.as_str(), path)) && login::find(method, path).is_none(), "{method} {path}");
        }
    }
}
