//! What the handler of a route returns. `server` turns it into HTML, or into JSON for `assets/console.js`.

use cairn_gateway::frontend::Body;
use http::Response;
use maud::Markup;

use crate::url::Url;

/// An entry of the menu.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Overview,
    Cluster,
    Buckets,
    Transfers,
    Access,
    Credentials,
    Activity,
}

#[derive(Debug)]
pub struct Page {
    /// `None` for a page that belongs to no entry of the menu.
    pub section: Option<Section>,
    pub title: String,
    pub body: Markup,
    pub script: Option<&'static str>,
    pub refresh_seconds: Option<u32>,
}

impl Page {
    pub fn new(section: impl Into<Option<Section>>, title: impl Into<String>, body: Markup) -> Self {
        Self { section: section.into(), title: title.into(), body, script: None, refresh_seconds: None }
    }

    /// Loads an asset, such as `charts.js`.
    pub fn script(self, name: &'static str) -> Self {
        Self { script: Some(name), ..self }
    }

    /// Makes the browser fetch the page at this interval and apply the differences. Focus and typed text are kept, and so are
    /// the children of an element with `data-keep`.
    pub fn live(self, seconds: u32) -> Self {
        Self { refresh_seconds: Some(seconds), ..self }
    }
}

#[derive(Debug)]
pub enum Reply {
    Page(Page),
    /// Opens a dialog, or replaces the open one. If it is the result of a change, the page behind it is refreshed.
    Dialog {
        title: String,
        body: Markup,
    },
    /// Appears below the form that was submitted.
    Result(Markup),
    /// An action has succeeded. The browser shows the message, and goes to `next` or refreshes the page.
    Done {
        message: String,
        next: Option<Url>,
    },
    /// A long action has done one batch. The browser shows the message and, until the user stops it, submits the form again to
    /// `next`, which carries the position.
    Progress {
        message: String,
        fraction: Option<f64>,
        next: Url,
    },
    /// A JSON response for a page's own script, such as `upload.js`.
    Json(serde_json::Value),
    Redirect(Url),
    /// A response that is sent as it is, except that missing security headers are added.
    Raw(Box<Response<Body>>),
}

impl Reply {
    pub fn dialog(title: impl Into<String>, body: Markup) -> Self {
        Self::Dialog { title: title.into(), body }
    }

    pub fn done(message: impl Into<String>) -> Self {
        Self::Done { message: message.into(), next: None }
    }

    pub fn done_and_go(message: impl Into<String>, next: Url) -> Self {
        Self::Done { message: message.into(), next: Some(next) }
    }
}

impl From<Page> for Reply {
    fn from(page: Page) -> Self {
        Self::Page(page)
    }
}
