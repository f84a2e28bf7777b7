//! Lists namespaces, tables and views. Keys that are not valid names are not part of the catalog, and are omitted.

use super::Catalog;
use crate::error::{Error, Result};
use crate::names::{CATALOG_PREFIX, Identifier, Kind, Namespace};
use crate::store::{Depth, LISTED_BYTES_MAX, PAGE_KEYS_MAX};
use crate::transport::Memory;

/// The most names that a listing returns to a client that does not request pages.
const NAMES_MAX: usize = 10_000;

/// A listing without paging first tries this size, which is enough for most and needs only a small memory reservation.
const SHORT_LISTING: usize = 100;

#[derive(Debug, Clone, Copy, Default)]
pub struct PageRequest<'a> {
    /// [`Page::next`] of the previous page.
    pub token: Option<&'a str>,
    /// `None` requests all names.
    pub size: Option<usize>,
}

#[derive(Debug)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub next: Option<String>,
    pub(crate) memory: Memory,
}

/// All names in a warehouse.
#[derive(Debug, Default)]
pub struct Contents {
    pub namespaces: Vec<Namespace>,
    pub entries: Vec<(Kind, Identifier)>,
}

impl Catalog<'_> {
    pub async fn list_namespaces(
        &self,
        parent: Option<&Namespace>,
        request: PageRequest<'_>,
    ) -> Result<Page<Namespace>> {
        if let Some(parent) = parent {
            self.require_namespace(parent).await?;
        }
        let prefix = parent.map_or_else(|| CATALOG_PREFIX.to_owned(), Namespace::prefix);
        self.page(&prefix, request, Namespace::from_prefix).await
    }

    pub async fn list(&self, kind: Kind, namespace: &Namespace, request: PageRequest<'_>) -> Result<Page<Identifier>> {
        self.require_namespace(namespace).await?;
        self.page(&namespace.entries_prefix(kind), request, |key| Some(Identifier::from_key(key)?.1)).await
    }

    /// All namespaces, tables and views. The result is not bounded, so only the `cairn` command may call this, not the server.
    pub async fn contents(&self) -> Result<Contents> {
        let mut contents = Contents::default();
        for file in self.store.list_all(CATALOG_PREFIX, Depth::Recursive).await?.files {
            contents.namespaces.extend(Namespace::from_key(&file.key));
            contents.entries.extend(Identifier::from_key(&file.key));
        }
        Ok(contents)
    }

    /// Fails if the bucket, or the moment of an alias, does not exist. A denied listing is not a failure, because the caller may
    /// have access to only some namespaces.
    pub(crate) async fn require_warehouse(&self) -> Result<()> {
        match self.store.list(CATALOG_PREFIX, Depth::OneLevel, None, 1).await {
            Ok(_) | Err(Error::Forbidden(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn page<T>(&self, prefix: &str, request: PageRequest<'_>, parse: fn(&str) -> Option<T>) -> Result<Page<T>> {
        if let Some(size) = request.size {
            return self.collect(prefix, request.token, size.clamp(1, PAGE_KEYS_MAX), parse).await;
        }
        for size in [SHORT_LISTING, NAMES_MAX] {
            let page = self.collect(prefix, request.token, size, parse).await?;
            if page.next.is_none() {
                return Ok(page);
            }
        }
        Err(Error::Invalid(format!("There are more than {NAMES_MAX} names. List them with pageSize and pageToken")))
    }

    async fn collect<T>(
        &self,
        prefix: &str,
        token: Option<&str>,
        size: usize,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Page<T>> {
        // Reserve memory for one S3 listing page, both as text and parsed, and for the names and their response.
        let bytes = (2 * size.min(PAGE_KEYS_MAX) + size) as u64 * LISTED_BYTES_MAX;
        let memory = self.store.transport.reserve(bytes).await?;
        let mut page = Page { items: Vec::new(), next: token.map(str::to_owned), memory };
        // Allow a few extra requests: a namespace's own objects are filtered out, so a listing can yield less than a full page.
        for _ in 0..size / PAGE_KEYS_MAX + 8 {
            let keys_max = (size - page.items.len()).min(PAGE_KEYS_MAX);
            let listing = self.store.list(prefix, Depth::OneLevel, page.next.as_deref(), keys_max).await?;
            let keys = listing.files.iter().map(|file| &file.key).chain(&listing.prefixes);
            page.items.extend(keys.filter_map(|key| parse(key)));
            page.next = listing.next;
            if page.next.is_none() || page.items.len() >= size {
                break;
            }
        }
        Ok(page)
    }
}
