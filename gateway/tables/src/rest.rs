//! The Iceberg REST protocol: turns an authenticated request into an operation of the [`Catalog`], and its result into JSON.

mod route;
mod vending;

use cairn_core::units::{KIB, MIB};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::route::Route;
use self::route::{Operation, ROUTES};
pub use self::vending::{KeyAccess, KeyVendor, VendedKey, session_policy};
use crate::catalog::{Catalog, Loaded, Page};
use crate::error::{Error, Result};
use crate::metadata::Change;
use crate::names::{Identifier, Kind, Namespace};
use crate::records::{Properties, RECORD_BYTES_MAX};
use crate::transport::Memory;

pub const BODY_BYTES_MAX: u64 = MIB;

/// The memory that a request takes for each byte of its body, besides what the catalog reserves.
pub const MEMORY_PER_BODY_BYTE: u64 = 4;

/// The size limit for request bodies that hold only names and properties. It is low because parsing can multiply their size.
const SHORT_DOCUMENT_BYTES_MAX: u64 = 32 * KIB;

/// The header with which a client asks for a vended key. The client gets no key only if it sends the header without
/// `vended-credentials`. Without the header it gets one, because some clients that need a key do not ask.
pub const DELEGATION_HEADER: &str = "X-Iceberg-Access-Delegation";
const VENDED_CREDENTIALS: &str = "vended-credentials";

pub struct Call<'a> {
    pub route: &'a Route,
    pub body: &'a [u8],
    pub catalog: Catalog<'a>,
    pub vendor: &'a dyn KeyVendor,
    /// The value of [`DELEGATION_HEADER`].
    pub delegation: Option<&'a str>,
}

impl core::fmt::Debug for Call<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.route.fmt(f)
    }
}

/// The JSON body of a successful response, with its memory reservation. The body is empty for status 204.
#[derive(Default)]
pub struct Reply {
    body: String,
    _memory: Option<Memory>,
}

cairn_core::opaque_debug!(Reply);

impl AsRef<[u8]> for Reply {
    fn as_ref(&self) -> &[u8] {
        self.body.as_bytes()
    }
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        Self { body: value.to_string(), _memory: None }
    }
}

impl Reply {
    /// Builds a reply from the non-empty object `others` and one large field that is already serialized. A slow client can hold
    /// the reply for long, so the reservation shrinks to the length of the body.
    fn with_field(others: &Value, name: &str, value: &str, memory: Memory) -> Self {
        let body = ["{\"", name, "\":", value, ",", &others.to_string()[1..]].concat();
        memory.shrink(body.len() as u64);
        Self { body, _memory: Some(memory) }
    }

    fn of_page<T: Serialize>(name: &str, page: Page<T>) -> Self {
        let items = serde_json::to_string(&page.items).expect("names are valid JSON");
        Self::with_field(&json!({ "next-page-token": page.next }), name, &items, page.memory)
    }

    async fn of_metadata(catalog: Catalog<'_>, loaded: Loaded, mut others: Value) -> Result<Self> {
        if let Some(url) = loaded.metadata_url {
            others["metadata-location"] = url.into();
        }
        let metadata = catalog.compute(|| loaded.metadata.to_json()).await?;
        Ok(Self::with_field(&others, "metadata", &metadata, loaded.memory))
    }
}

#[derive(Deserialize)]
struct CreateNamespace {
    namespace: Namespace,
    properties: Option<Properties>,
}

#[derive(Deserialize)]
struct UpdateNamespace {
    updates: Option<Properties>,
    removals: Option<Vec<String>>,
}

/// The fields of a create request that are needed here. The others are read by [`crate::metadata`].
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Create {
    name: String,
    stage_create: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Register {
    name: String,
    metadata_location: String,
    overwrite: Option<bool>,
}

#[derive(Deserialize)]
struct Rename {
    source: Identifier,
    destination: Identifier,
}

fn parse<T: DeserializeOwned>(document: &[u8], bytes_max: u64) -> Result<T> {
    if document.len() as u64 > bytes_max {
        return Err(Error::Invalid(format!("The request has more than {bytes_max} bytes")));
    }
    serde_json::from_slice(document).map_err(|error| Error::Invalid(format!("Malformed request: {error}")))
}

fn identifier_of(change: &Change<'_>) -> Result<Option<Identifier>> {
    parse(change.identifier().unwrap_or("null").as_bytes(), SHORT_DOCUMENT_BYTES_MAX)
}

/// Turns a failure to build the response into `OutcomeUnknown`: a committed change must not look refused.
fn after_commit(reply: Result<Reply>) -> Result<Reply> {
    reply.map_err(|error| Error::OutcomeUnknown(error.to_string()))
}

impl Call<'_> {
    pub async fn execute(&self) -> Result<Reply> {
        let Self { route, body, catalog, .. } = *self;
        match route.operation {
            Operation::Config => return self.config().await,
            Operation::ListNamespaces => {
                let page = catalog.list_namespaces(route.parent()?.as_ref(), route.page()?).await?;
                return Ok(Reply::of_page("namespaces", page));
            }
            Operation::CreateNamespace => return self.create_namespace().await,
            Operation::LoadNamespace => {
                let namespace = route.namespace()?;
                let mut properties = catalog.namespace_properties(&namespace).await?;
                // Trino creates a table atomically only if its namespace has a location. The catalog still chooses the directory.
                let location = format!("s3://{}/{}", catalog.warehouse(), namespace.levels().join("/"));
                properties.entry("location".to_owned()).or_insert(location);
                return Ok(json!({ "namespace": namespace, "properties": properties }).into());
            }
            Operation::UpdateNamespace => return self.update_namespace().await,
            Operation::List(kind) => {
                return Ok(Reply::of_page(
                    "identifiers",
                    catalog.list(kind, &route.namespace()?, route.page()?).await?,
                ));
            }
            Operation::Create(kind) => return self.create(kind).await,
            Operation::Register(kind) => return self.register(kind).await,
            Operation::Load(kind) => return self.load(kind).await,
            Operation::Commit(kind) => return self.commit(kind).await,
            Operation::Credentials => {
                let id = route.identifier(Kind::Table)?;
                let table = catalog.load(Kind::Table, &id).await?;
                return Ok(vending::credentials(self.vendor, catalog.warehouse(), &id, &table).await?.into());
            }
            Operation::NamespaceExists => catalog.require_namespace(&route.namespace()?).await?,
            Operation::DropNamespace => catalog.drop_namespace(&route.namespace()?).await?,
            Operation::Exists(kind) => catalog.require_entry(kind, &route.identifier(kind)?).await?,
            Operation::Drop(Kind::Table) if route.requests_purge()? => {
                catalog.drop_and_purge(&route.identifier(Kind::Table)?).await?;
            }
            Operation::Drop(kind) => catalog.drop_entry(kind, &route.identifier(kind)?).await?,
            Operation::Rename(kind) => {
                let Rename { source, destination } = parse(body, SHORT_DOCUMENT_BYTES_MAX)?;
                catalog.rename(kind, &source, &destination).await?;
            }
            Operation::Transaction => self.transaction().await?,
            Operation::Metrics => {}
        }
        Ok(Reply::default())
    }

    fn requests_key(&self) -> bool {
        self.delegation.is_none_or(|methods| methods.contains(VENDED_CREDENTIALS))
    }

    async fn config(&self) -> Result<Reply> {
        self.catalog.require_warehouse().await?;
        let endpoints = Vec::from_iter(ROUTES.iter().map(|(route, ..)| route));
        // Turn off token exchange in the client, because getting a new token requires the secret key.
        let mut defaults = json!({ "token-exchange-enabled": "false" });
        defaults[format!("header.{DELEGATION_HEADER}")] = VENDED_CREDENTIALS.into();
        let overrides = json!({ "prefix": self.catalog.warehouse() });
        Ok(json!({ "defaults": defaults, "overrides": overrides, "endpoints": endpoints }).into())
    }

    async fn create_namespace(&self) -> Result<Reply> {
        let _memory = self.catalog.reserve_for(self.body.len() as u64).await?;
        let CreateNamespace { namespace, properties } = parse(self.body, SHORT_DOCUMENT_BYTES_MAX)?;
        let properties = properties.unwrap_or_default();
        self.catalog.create_namespace(&namespace, &properties).await?;
        Ok(json!({ "namespace": namespace, "properties": properties }).into())
    }

    async fn update_namespace(&self) -> Result<Reply> {
        let _memory = self.catalog.reserve_for(self.body.len() as u64 + RECORD_BYTES_MAX).await?;
        let request: UpdateNamespace = parse(self.body, SHORT_DOCUMENT_BYTES_MAX)?;
        let updates = request.updates.unwrap_or_default();
        let removals = request.removals.unwrap_or_default();
        let former = self.catalog.update_namespace(&self.route.namespace()?, &updates, &removals).await?;
        let (removed, missing): (Vec<_>, Vec<_>) = removals.iter().partition(|name| former.contains_key(*name));
        Ok(json!({ "updated": Vec::from_iter(updates.keys()), "removed": removed, "missing": missing }).into())
    }

    async fn create(&self, kind: Kind) -> Result<Reply> {
        let request: Create = parse(self.body, BODY_BYTES_MAX)?;
        let id = Identifier::new(self.route.namespace()?, &request.name)?;
        let is_staged = kind == Kind::Table && request.stage_create == Some(true);
        let reply = self.describe(kind, &id, self.catalog.create(kind, &id, self.body, is_staged).await?).await;
        if is_staged { reply } else { after_commit(reply) }
    }

    async fn register(&self, kind: Kind) -> Result<Reply> {
        let Register { name, metadata_location, overwrite } = parse(self.body, SHORT_DOCUMENT_BYTES_MAX)?;
        let id = Identifier::new(self.route.namespace()?, &name)?;
        let loaded = self.catalog.register(kind, &id, &metadata_location, overwrite == Some(true)).await?;
        after_commit(self.describe(kind, &id, loaded).await)
    }

    async fn load(&self, kind: Kind) -> Result<Reply> {
        let id = self.route.identifier(kind)?;
        let loaded = self.catalog.load(kind, &id).await?;
        if let Some(source) = loaded.metadata.source_bucket().filter(|_| !self.requests_key()) {
            return Err(Error::Invalid(format!(
                "The files of {id} are named as in the bucket {source}, so only a vended key can read them from this \
                 warehouse. Send the header {DELEGATION_HEADER}: {VENDED_CREDENTIALS}"
            )));
        }
        self.describe(kind, &id, loaded).await
    }

    async fn describe(&self, kind: Kind, id: &Identifier, loaded: Loaded) -> Result<Reply> {
        let others = match kind == Kind::Table && self.requests_key() {
            true => vending::credentials(self.vendor, self.catalog.warehouse(), id, &loaded).await?,
            false => json!({ "config": {} }),
        };
        Reply::of_metadata(self.catalog, loaded, others).await
    }

    async fn commit(&self, kind: Kind) -> Result<Reply> {
        let id = self.route.identifier(kind)?;
        let change = self.catalog.compute(|| Change::parse(kind, self.body)).await?;
        if let Some(other) = identifier_of(&change)?.filter(|other| *other != id) {
            return Err(Error::Invalid(format!("The path names {id}, but the body names {other}")));
        }
        let loaded = self.catalog.commit(kind, &[(id, change)], self.body.len() as u64).await?;
        after_commit(Reply::of_metadata(self.catalog, loaded, json!({})).await)
    }

    async fn transaction(&self) -> Result<()> {
        let mut changes = Vec::new();
        for change in self.catalog.compute(|| Change::parse_transaction(self.body)).await? {
            let id = identifier_of(&change)?.ok_or_else(|| Error::invalid("Each change needs an identifier"))?;
            changes.push((id, change));
        }
        self.catalog.commit(Kind::Table, &changes, self.body.len() as u64).await.map(drop)
    }
}
