//! Paged listings of a bucket with many keys, compared with the reference model.
//!
//! The pages of a listing are not one atomic read, so no write is concurrent with them and no fault is injected. Rounds of random
//! requests alternate with listings of every kind, through random gateways.

use std::collections::BTreeSet;

use cairn_s3_client::xml::Element;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::generator::{Generator, Kind};
use super::reference::{Prepared, State};
use super::request::{Attributes, Key, Outcome, Request};
use super::wire::{self, Call};
use super::{ModelClient, bucket_name, random_node};
use crate::cluster::{World, bootstrapped, run};

/// Keys that share prefixes, that need escaping, or that sort differently as text and as bytes.
#[rustfmt::skip]
const KEYS: [Key; 30] = [
    "a", "a/", "a/b", "a//b", "a/b/c", "a/b/d", "a0", "./y", "../x", "/", "//", "b/1", "b/2", "b/3/4", "ü", "ü/ö", "u\u{308}", "z z",
    "z+z", "z%20z", "\u{ff5e}", "\u{1f600}", "<&>'", "tab\tkey", "C", "c", "d=1,e=2", "d=1,e=3", "d=2", "ends ",
];

const PREFIXES: [&str; 10] = ["a", "a/", "a/b", "", "b/", "ü", "d=1", "z", "nothing", ""];
const DELIMITERS: [&str; 6] = ["", "/", "//", "=", ",e", "\u{308}"];
const PAGE_SIZES: [usize; 4] = [1, 2, 3, 7];

/// The number of turns that the client takes before each prefix is listed.
const TURNS: usize = 15;

/// A listing with more pages than this is considered stuck.
const PAGES_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Api {
    Objects,
    ObjectsV2,
    Versions,
    Uploads,
}

const APIS: [Api; 4] = [Api::Objects, Api::ObjectsV2, Api::Versions, Api::Uploads];

#[derive(Debug)]
struct Listing {
    api: Api,
    prefix: &'static str,
    delimiter: &'static str,
    page_size: usize,
    /// Empty to start at the first key.
    after: Key,
}

/// The entries of all pages in the format of the reference model, and their common prefixes.
#[derive(Debug, Default, PartialEq)]
struct Listed {
    entries: String,
    prefixes: Vec<String>,
}

impl Listing {
    /// The model's request for this kind of listing, without prefix, delimiter or paging.
    fn request(&self) -> Request {
        match self.api {
            Api::Objects | Api::ObjectsV2 => Request::ListObjects,
            Api::Versions => Request::ListVersions,
            Api::Uploads => Request::ListUploads,
        }
    }

    fn common_prefix(&self, key: Key) -> Option<&'static str> {
        let at = key.strip_prefix(self.prefix)?.find(self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }

    fn expected(&self, mut state: State) -> Listed {
        let is_present = |key: &Key| match self.api {
            Api::Objects | Api::ObjectsV2 => state.current(key).is_some(),
            Api::Versions => state.versions.iter().any(|(it, _)| it == key),
            Api::Uploads => state.uploads.iter().any(|upload| upload.key == *key),
        };
        let prefixes = KEYS.into_iter().filter(is_present).filter_map(|key| self.common_prefix(key));
        // If `after` lies within a common prefix, the listing omits that prefix although later keys have it.
        let prefixes = BTreeSet::from_iter(prefixes.filter(|prefix| *prefix > self.after).map(String::from));
        let is_listed =
            |key: Key| key.starts_with(self.prefix) && key > self.after && self.common_prefix(key).is_none();
        state.versions.retain(|(key, _)| is_listed(key));
        state.uploads.retain(|upload| is_listed(upload.key));
        let entries = state.apply(&self.request(), &Prepared::Nothing, &[]).unwrap().remove("contents").unwrap();
        Listed { entries, prefixes: Vec::from_iter(prefixes) }
    }

    /// The query of the first page, or of the one that follows `previous`.
    fn query(&self, previous: Option<&Element>) -> String {
        let next = |name: &str| previous.and_then(|page| page.text(name));
        // Without a delimiter there is no `NextMarker`, and the last key takes its place.
        let last_key = previous.and_then(|page| page.all("Contents").last()?.text("Key"));
        let key_marker = ("key-marker", next("NextKeyMarker").or(Some(self.after)));
        let (operation, markers) = match self.api {
            Api::Objects => ("max-keys", vec![("marker", next("NextMarker").or(last_key).or(Some(self.after)))]),
            Api::ObjectsV2 => (
                "list-type=2&max-keys",
                vec![("start-after", Some(self.after)), ("continuation-token", next("NextContinuationToken"))],
            ),
            Api::Versions => {
                ("versions=&max-keys", vec![key_marker, ("version-id-marker", next("NextVersionIdMarker"))])
            }
            Api::Uploads => {
                ("uploads=&max-uploads", vec![key_marker, ("upload-id-marker", next("NextUploadIdMarker"))])
            }
        };
        let mut query = format!("{operation}={}", self.page_size);
        for (name, value) in
            markers.into_iter().chain([("prefix", Some(self.prefix)), ("delimiter", Some(self.delimiter))])
        {
            query.extend(
                value.filter(|value| !value.is_empty()).map(|value| format!("&{name}={}", wire::escape(value))),
            );
        }
        query
    }
}

impl ModelClient<'_> {
    /// Gives every key an object and a multipart upload, and every third key a second upload.
    async fn fill_bucket(&mut self) {
        self.round(vec![Request::CreateBucket { lock: false }], false).await;
        for key in KEYS {
            let state = self.state().clone();
            let put = self.generator.request(Kind::Put, key, &state);
            self.round(vec![put], false).await;
        }
        for key in KEYS.into_iter().chain(KEYS.into_iter().step_by(3)) {
            self.round(vec![Request::CreateUpload(key, Attributes::default())], false).await;
        }
    }

    /// Reads all pages and compares them with the model. Returns whether the listing was truncated and had a common prefix.
    async fn check_listing(&mut self, listing: &Listing) -> bool {
        let (mut listed, mut pages) = (Listed::default(), Vec::new());
        loop {
            let call = Call::new("GET", format!("/{}", bucket_name(self.bucket)), &listing.query(pages.last()), "");
            let response = call.send(&random_node(self.world, &mut self.generator.rng).await.s3).await;
            assert_eq!(response.0, 200, "{call:?}: {response:?}");
            let Some((_, Outcome::Replied(reply))) = wire::decode(&listing.request(), Some(&response)).pop() else {
                unreachable!("a successful listing has a reply")
            };
            let (page, entries) = (Element::parse(&response.2).unwrap(), &reply.fields["contents"]);
            listed.entries += entries;
            listed.prefixes.extend(page.all("CommonPrefixes").map(|it| it.text("Prefix").unwrap().to_owned()));
            let count = entries.matches(';').count() + page.all("CommonPrefixes").count();
            let is_truncated = page.text("IsTruncated") == Some("true");
            assert!(count == listing.page_size || (count < listing.page_size && !is_truncated), "{call:?}: {page}");
            let key_count = page.text("KeyCount").map(|text| text.parse::<usize>().unwrap());
            assert_eq!(key_count, (listing.api == Api::ObjectsV2).then_some(count), "{call:?}: {page}");
            pages.push(page);
            assert!(pages.len() < PAGES_MAX, "{listing:?} does not end");
            if !is_truncated {
                break;
            }
        }
        let expected = Vec::from_iter(self.checker().reachable_states().into_iter().map(|it| listing.expected(it)));
        assert!(expected.contains(&listed), "{listing:?} returned {listed:?}, and not one of {expected:?}");
        pages.len() > 1 && !listed.prefixes.is_empty()
    }

    /// Returns the APIs that had a truncated listing with a common prefix.
    async fn check_listings(&mut self, prefix: &'static str, may_skip_keys: bool) -> BTreeSet<Api> {
        // List everything first, so that the model learns the version and upload ids that no response has shown yet.
        self.round(vec![Request::ListVersions, Request::ListUploads], false).await;
        let mut truncated = BTreeSet::new();
        for (api, delimiter) in APIS.into_iter().flat_map(|api| DELIMITERS.map(|delimiter| (api, delimiter))) {
            let after = if may_skip_keys && self.generator.one_in(4) { self.generator.pick(&KEYS) } else { "" };
            let listing = Listing { api, prefix, delimiter, page_size: self.generator.pick(&PAGE_SIZES), after };
            truncated.extend(self.check_listing(&listing).await.then_some(api));
        }
        truncated
    }
}

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        world.form().await;
        let mut model = ModelClient::new(world, Generator::with_keys(StdRng::seed_from_u64(!seed), &KEYS));
        Box::pin(model.fill_bucket()).await;
        let truncated = Box::pin(model.check_listings("", false)).await;
        assert_eq!(truncated, BTreeSet::from(APIS), "some listings were never truncated");
        model.round(vec![Request::Configure("versioning", Some("Enabled".into()))], false).await;
        for prefix in PREFIXES {
            for _ in 0..TURNS {
                Box::pin(model.turn(false)).await;
            }
            Box::pin(model.check_listings(prefix, true)).await;
        }
        Box::pin(model.verify(&world.machines[0].wait_until_running().await)).await;
    };
    run(seed, 5, Some(bootstrapped(5)), scenario).0
}
