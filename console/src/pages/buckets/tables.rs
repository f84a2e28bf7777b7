//! The Tables page of a bucket: the namespaces, tables and views of its Iceberg catalog. It only reads.

pub(super) mod details;
mod snippets;

use cairn_tables::{Catalog, Kind, Namespace, PREFIX, PageRequest};
use http::Method;
use maud::{Markup, html};

use super::header;
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui;
use crate::url::{Url, url};

const ROWS_PER_PAGE: usize = 100;

/// Whether the bucket contains objects of an Iceberg catalog, as far as the user can list them.
pub(super) async fn is_warehouse(cx: &Context<'_>, bucket: &str) -> bool {
    let request = cx.bucket(Method::GET, bucket).query("list-type", "2").query("max-keys", "1").query("prefix", PREFIX);
    let page = request.query("encoding-type", "url").xml().await;
    // A truncated page counts even if it is empty, because the listing may have stopped among many delete markers.
    page.is_ok_and(|page| page.all("Contents").next().is_some() || page.text("IsTruncated") == Some("true"))
}

fn namespace_url(route: &'static str, bucket: &str, levels: &[String]) -> Url {
    url!(route, bucket = bucket, namespace = levels.join("/"))
}

/// Links to the top of the catalog and to each level of a namespace, followed by the page's own name.
fn path(bucket: &str, levels: &[String], name: &str) -> Markup {
    let labels = ["All namespaces"].into_iter().chain(levels.iter().map(String::as_str));
    html! {
        div.stack {
            nav.breadcrumbs aria-label="Namespaces" {
                @for (depth, label) in labels.enumerate() {
                    a href=(namespace_url("bucket-tables", bucket, &levels[..depth])) { (label) }
                }
            }
            h2 { (ui::text(name)) }
        }
    }
}

/// One page of the namespaces, the tables or the views.
struct List {
    title: &'static str,
    links: Vec<(String, Url)>,
    next: Option<String>,
}

impl List {
    /// Each list is paged separately. Its page token is in the URL parameter that is named after the list's title.
    fn request<'a>(cx: &'a Context<'_>, title: &str) -> PageRequest<'a> {
        PageRequest { token: cx.optional(&title.to_lowercase()), size: Some(ROWS_PER_PAGE) }
    }

    async fn of_namespaces(cx: &Context<'_>, catalog: Catalog<'_>, parent: Option<&Namespace>) -> Result<Self> {
        let title = "Namespaces";
        let page = catalog.list_namespaces(parent, Self::request(cx, title)).await?;
        let link = |it: &Namespace| (it.to_string(), namespace_url("bucket-tables", catalog.warehouse(), it.levels()));
        Ok(Self { title, links: page.items.iter().map(link).collect(), next: page.next })
    }

    async fn of_entries(cx: &Context<'_>, catalog: Catalog<'_>, kind: Kind, namespace: &Namespace) -> Result<Self> {
        let (title, route) = if kind == Kind::Table { ("Tables", "table") } else { ("Views", "view") };
        let page = catalog.list(kind, namespace, Self::request(cx, title)).await?;
        let url = namespace_url(route, catalog.warehouse(), namespace.levels());
        let links = page.items.iter().map(|id| (id.name().to_owned(), url.clone().with("name", id.name()))).collect();
        Ok(Self { title, links, next: page.next })
    }

    /// `None` if the whole list is empty.
    fn card(self, cx: &Context<'_>, first_page: &Url) -> Option<Markup> {
        let first = Self::request(cx, self.title).token.map(|_| first_page.clone());
        let next = self.next.map(|token| first_page.clone().with(&self.title.to_lowercase(), token));
        if self.links.is_empty() && first.is_none() && next.is_none() {
            return None;
        }
        let rows = html! { @for (name, url) in &self.links { tr { td { a href=(url) { (ui::text(name)) } } } } };
        let body = html! { (ui::table(self.title, &["Name"], rows)) (ui::pager(first, next)) };
        Some(ui::card(self.title, html! {}, body))
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let namespace = cx.optional("namespace").map(|text| Namespace::parse(text, '/')).transpose()?;
    let detached = cx.detach();
    let catalog = detached.catalog(bucket)?;
    let mut lists = vec![List::of_namespaces(cx, catalog, namespace.as_ref()).await?];
    if let Some(namespace) = &namespace {
        for kind in Kind::ALL {
            lists.push(List::of_entries(cx, catalog, kind, namespace).await?);
        }
    }
    let levels = namespace.as_ref().map(Namespace::levels).unwrap_or_default();
    let first_page = namespace_url("bucket-tables", bucket, levels);
    let cards = Vec::from_iter(lists.into_iter().filter_map(|list| list.card(cx, &first_page)));
    let body = html! {
        (header(cx, bucket, "Tables", html! {}).await)
        @if let Some((name, parents)) = levels.split_last() { (path(bucket, parents, name)) }
        @for card in &cards { (card) }
        @if cards.is_empty() {
            section.card { (ui::empty("database", "No tables", "Create them with an Iceberg client, such as pyiceberg, DuckDB or Spark.")) }
        }
        p.muted { "In a bucket with history, " code { "cairn tables restore" } " brings back dropped tables." }
    };
    Ok(Page::new(Section::Buckets, format!("Tables of {bucket}"), body).into())
}
