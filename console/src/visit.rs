//! A request before its login is known: its address, its parameters and its cookies.

mod cookies;
mod origin;

use core::str::FromStr;
use std::sync::Arc;

use cairn_core::Clock;
use cairn_core::lock::Mutex;
use cairn_gateway::frontend::{Body, Client};
use cairn_identity::login::Logins;
use http::{HeaderValue, Method, Request, StatusCode, header, request};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

pub use self::cookies::CookieKind;
use crate::config::{ConsoleConfig, PublicUrl};
use crate::error::{Error, Result};

/// The size limit of a posted form. It is enough for the part ETags of the largest multipart upload.
const FORM_BYTES_MAX: u64 = 512 * 1024;

/// The limit of all fields together, except [`LIST_PARAMETERS`]. Parsing and showing text can multiply its size.
const TEXT_BYTES_MAX: usize = 64 * 1024;

/// The fields that carry lists. A field's name may have a row number as a suffix.
const LIST_PARAMETERS: [&str; 4] = ["object", "folder", "etags", "pending"];

/// The size limit of a login form is much lower than that of other forms, because anyone can send it.
const LOGIN_FORM_BYTES_MAX: u64 = 32 * 1024;

/// The limit on the fields of a form or query. It exceeds the number of objects that a user can select at once.
const FIELDS_MAX: usize = 1100;

/// Enough for a few object keys with every byte escaped.
const QUERY_BYTES_MAX: usize = 16 * 1024;

/// The parameters that are part of an object's name. Pages repeat them for each row or folder, so they may be no longer than an
/// object key.
const KEY_PARAMETERS: [&str; 5] = ["bucket", "key", "prefix", "text", "at"];
pub const KEY_BYTES_MAX: usize = 1024;

/// The state that all requests to the console share.
#[derive(Debug)]
pub struct Site {
    pub config: ConsoleConfig,
    pub logins: Logins,
    pub clock: Arc<dyn Clock>,
    /// Part of the cookie names. Browsers share cookies between the ports of a host, on which different clusters may run.
    pub cluster: String,
    /// By method and result.
    pub login_counts: Family<[(&'static str, &'static str); 2], Counter>,
    /// By result.
    pub archive_counts: Family<[(&'static str, &'static str); 1], Counter>,
}

#[derive(Debug)]
pub struct Visit {
    pub site: Arc<Site>,
    pub client: Client,
    pub head: request::Parts,
    /// The console's address as the browser knows it.
    pub address: PublicUrl,
    parameters: Vec<(String, String)>,
    body: Mutex<Body>,
    new_cookies: Mutex<Vec<HeaderValue>>,
}

fn parse_parameters(encoded: &[u8]) -> Result<Vec<(String, String)>> {
    let parameters: Vec<_> = form_urlencoded::parse(encoded).into_owned().take(FIELDS_MAX + 1).collect();
    if parameters.len() > FIELDS_MAX {
        return Err(Error::invalid("the form has too many fields"));
    }
    let texts =
        parameters.iter().filter(|(name, _)| !LIST_PARAMETERS.contains(&name.trim_end_matches(char::is_numeric)));
    if texts.map(|(_, value)| value.len()).sum::<usize>() > TEXT_BYTES_MAX {
        return Err(Error::invalid(format!("the text of the form is longer than {TEXT_BYTES_MAX} bytes")));
    }
    match parameters.iter().find(|(name, value)| value.len() > KEY_BYTES_MAX && KEY_PARAMETERS.contains(&&**name)) {
        Some((name, _)) => Err(Error::invalid(format!("the {name} is longer than {KEY_BYTES_MAX} bytes"))),
        None => Ok(parameters),
    }
}

impl Visit {
    /// Rejects a request for an unknown host, and a change that another site has requested.
    pub fn new(site: Arc<Site>, request: Request<Body>, client: Client) -> Result<Self> {
        let (head, body) = request.into_parts();
        let address = origin::address(&site.config, &head.headers, client.peer.secure)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            origin::check_same_origin(&address, &head.headers)?;
        }
        let query = head.uri.query().unwrap_or_default();
        if query.len() > QUERY_BYTES_MAX {
            return Err(Error::new(StatusCode::URI_TOO_LONG, "the address is too long"));
        }
        let parameters = parse_parameters(query.as_bytes())?;
        Ok(Self { site, client, head, address, parameters, body: Mutex::new(body), new_cookies: Mutex::default() })
    }

    /// A copy without the body, with a [detached](Client::detach) client.
    pub fn detach(&self) -> Self {
        Self {
            site: Arc::clone(&self.site),
            client: self.client.detach(),
            head: self.head.clone(),
            address: self.address.clone(),
            parameters: self.parameters.clone(),
            body: Mutex::default(),
            new_cookies: Mutex::default(),
        }
    }

    /// Adds the fields of a posted form to the parameters.
    pub async fn read_form(&mut self, is_logged_in: bool) -> Result<()> {
        if self.head.method == Method::POST {
            let bytes_max = if is_logged_in { FORM_BYTES_MAX } else { LOGIN_FORM_BYTES_MAX };
            let form = self.client.read(self.take_body(), bytes_max).await?;
            self.parameters.extend(parse_parameters(&form)?);
        }
        Ok(())
    }

    /// The body of a PUT request.
    pub fn take_body(&self) -> Body {
        std::mem::take(&mut self.body.lock())
    }

    /// The request's path without the console's path prefix, which a reverse proxy may already have removed.
    pub fn route(&self) -> &str {
        let path = self.head.uri.path();
        path.strip_prefix(&self.address.path).or(path.strip_prefix('/')).unwrap_or(path)
    }

    pub fn header(&self, name: impl header::AsHeaderName) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Whether the console's script sent the request, and expects JSON in place of a dialog, a redirect or an error page.
    pub fn is_fetch(&self) -> bool {
        self.head.headers.contains_key("x-cairn-fetch")
    }

    /// Whether the browser is navigating, or the script is refreshing the current page.
    pub fn wants_page(&self) -> bool {
        !self.is_fetch() || self.header(header::ACCEPT) == Some("text/html")
    }

    /// Whether the script sent the request on a timer. Such requests do not keep a login alive.
    pub fn is_background(&self) -> bool {
        self.header("x-cairn-fetch") == Some("background")
    }

    /// All values of a parameter, from the query and then from the form.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.parameters.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The value of a parameter, unless it is missing or empty.
    pub fn optional(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(key, _)| key == name)?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.optional(name).ok_or_else(|| Error::invalid(format!("the {} is missing", name.replace('_', " "))))
    }

    /// Whether a checkbox is checked.
    pub fn flag(&self, name: &str) -> bool {
        self.optional(name).is_some_and(|value| value != "false")
    }

    pub fn parse<T: FromStr<Err: core::fmt::Display>>(&self, name: &str) -> Result<Option<T>> {
        let parsed = self.optional(name).map(|text| text.trim().parse()).transpose();
        parsed.map_err(|error| Error::invalid(format!("invalid {}: {error}", name.replace('_', " "))))
    }

    /// The wall clock time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.site.clock.wall().as_millis()
    }

    pub fn region(&self) -> Option<&str> {
        self.site.config.region.as_deref()
    }

    /// The S3 endpoint as the browser reaches it. `None` if this node has none, and none is configured.
    pub fn s3_endpoint(&self) -> Option<PublicUrl> {
        let config = &self.site.config;
        let own = || Some(PublicUrl::new(self.client.has_tls(), &self.address.host, Some(config.s3_port?)));
        config.s3_url.clone().or_else(own)
    }
}
