//! Listings of objects (V1 and V2), versions and uploads, with random prefixes, delimiters and page sizes.

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::bucket::Bucket;
use super::worker::Worker;

const PREFIXES: [&str; 10] = ["", "", "a", "a/", "a/b", "b/", "ü", "d=1", "z", "nothing"];
const DELIMITERS: [&str; 8] = ["", "", "/", "/", "//", "=", ",e", "\u{308}"];
const PAGES: [i32; 6] = [1, 2, 3, 7, 20, 1000];

#[derive(Debug)]
struct Query {
    prefix: &'static str,
    delimiter: &'static str,
    page: i32,
}

impl Query {
    /// The common prefix that a key is rolled up into, if any.
    fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(self.prefix)?;
        let at = rest.find(self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }

    fn delimiter(&self) -> Option<String> {
        Some(self.delimiter.to_owned()).filter(|delimiter| !delimiter.is_empty())
    }

    /// Splits items into those listed directly and the common prefixes.
    fn split<'a, T>(&self, all: impl Iterator<Item = (&'a str, T)>) -> (Vec<T>, Vec<String>) {
        let (mut listed, mut prefixes) = (Vec::new(), Vec::new());
        for (key, item) in all.filter(|(key, _)| key.starts_with(self.prefix)) {
            match self.common_prefix(key) {
                None => listed.push(item),
                Some(prefix) if prefixes.last().is_none_or(|last| last != prefix) => prefixes.push(prefix.to_owned()),
                Some(_) => {}
            }
        }
        (listed, prefixes)
    }

    /// Checks that a page respects the limit, and is not empty if it is truncated.
    fn check_page(&self, count: usize, truncated: Option<bool>) {
        assert!(count <= self.page as usize, "{count} items on a page of {}", self.page);
        assert!(count > 0 || truncated != Some(true), "an empty page that is not the last");
    }
}

/// A listed version: key, id, is-latest flag, ETag and size.
type Listed = (String, String, bool, String, i64);

fn objects(bucket: &Bucket) -> impl Iterator<Item = (&str, (String, String, i64))> {
    bucket.keys.iter().filter_map(|(key, versions)| {
        let object = versions.last()?.object.as_ref()?;
        Some((key.as_str(), (key.clone(), object.etag.clone(), object.body.len() as i64)))
    })
}

fn common(prefixes: &[aws_sdk_s3::types::CommonPrefix]) -> impl Iterator<Item = String> {
    prefixes.iter().map(|prefix| prefix.prefix().unwrap().to_owned())
}

fn listed(object: &aws_sdk_s3::types::Object) -> (String, String, i64) {
    (object.key().unwrap().to_owned(), object.e_tag().unwrap().to_owned(), object.size().unwrap())
}

impl Worker {
    fn query(&mut self, bucket_index: usize) -> Query {
        let query = Query {
            prefix: PREFIXES.choose(&mut self.rng).expect("there are prefixes"),
            delimiter: DELIMITERS.choose(&mut self.rng).expect("there are delimiters"),
            page: *PAGES.choose(&mut self.rng).expect("there are pages"),
        };
        self.describe(bucket_index, &query);
        query
    }

    pub async fn list_objects(&mut self, bucket_index: usize) {
        let query = self.query(bucket_index);
        let expected = query.split(objects(&self.buckets[bucket_index]));
        let mut found = (Vec::new(), Vec::new());
        let mut marker = None;
        loop {
            let list = self
                .s3
                .list_objects()
                .bucket(&self.buckets[bucket_index].name)
                .prefix(query.prefix)
                .max_keys(query.page);
            let response = list.set_delimiter(query.delimiter()).set_marker(marker).send().await;
            let page = self.check_result(Ok(()), response).expect("the request succeeds");
            query.check_page(page.contents().len() + page.common_prefixes().len(), page.is_truncated());
            found.0.extend(page.contents().iter().map(listed));
            found.1.extend(common(page.common_prefixes()));
            if page.is_truncated() != Some(true) {
                break;
            }
            // `NextMarker` is returned only with a delimiter. Otherwise the last key is the marker.
            let last = page.contents().last().and_then(|object| object.key());
            marker = Some(page.next_marker().or(last).unwrap().to_owned());
        }
        self.assert_same(expected, found);
    }

    pub async fn list_objects_v2(&mut self, bucket_index: usize) {
        let query = self.query(bucket_index);
        let after = self.rng.random_ratio(1, 4).then(|| self.key());
        self.context.push_str(&format!(" after {after:?}"));
        let later = |(key, _): &(&str, _)| after.as_deref().is_none_or(|after| *key > after);
        let (expected, mut prefixes) = query.split(objects(&self.buckets[bucket_index]).filter(later));
        // A common prefix at or before `start-after` is omitted, even if later keys have it.
        prefixes.retain(|prefix| after.as_deref().is_none_or(|after| prefix.as_str() > after));
        let mut found = (Vec::new(), Vec::new());
        let mut token = None;
        loop {
            let list = self
                .s3
                .list_objects_v2()
                .bucket(&self.buckets[bucket_index].name)
                .prefix(query.prefix)
                .max_keys(query.page);
            let list = list.set_start_after(after.clone()).set_delimiter(query.delimiter());
            let response = list.set_continuation_token(token).send().await;
            let page = self.check_result(Ok(()), response).expect("the request succeeds");
            let count = page.contents().len() + page.common_prefixes().len();
            query.check_page(count, page.is_truncated());
            self.assert_same(Some(count as i32), page.key_count());
            found.0.extend(page.contents().iter().map(listed));
            found.1.extend(common(page.common_prefixes()));
            if page.is_truncated() != Some(true) {
                break;
            }
            token = Some(page.next_continuation_token().unwrap().to_owned());
        }
        self.assert_same((expected, prefixes), found);
    }

    pub async fn list_versions(&mut self, bucket_index: usize) {
        let query = self.query(bucket_index);
        let all = self.buckets[bucket_index].keys.iter().flat_map(|(key, versions)| {
            versions.iter().rev().enumerate().map(move |(at, version)| (key.as_str(), (key, at == 0, version)))
        });
        let (each, prefixes) = query.split(all);
        let (mut expected, mut markers) = (Vec::<Listed>::new(), Vec::new());
        for (key, latest, version) in each {
            match &version.object {
                None => markers.push((key.clone(), version.id.clone(), latest)),
                Some(object) => {
                    let (etag, length) = (object.etag.clone(), object.body.len() as i64);
                    expected.push((key.clone(), version.id.clone(), latest, etag, length));
                }
            }
        }
        let mut found = (Vec::<Listed>::new(), Vec::new(), Vec::new());
        let (mut key, mut id) = (None, None);
        loop {
            let name = &self.buckets[bucket_index].name;
            let list = self.s3.list_object_versions().bucket(name).prefix(query.prefix).max_keys(query.page);
            let list = list.set_delimiter(query.delimiter()).set_key_marker(key).set_version_id_marker(id);
            let response = list.send().await;
            let page = self.check_result(Ok(()), response).expect("the request succeeds");
            let count = page.versions().len() + page.delete_markers().len() + page.common_prefixes().len();
            query.check_page(count, page.is_truncated());
            found.0.extend(page.versions().iter().map(|version| {
                let (key, id) = (version.key().unwrap().to_owned(), version.version_id().unwrap().to_owned());
                let etag = version.e_tag().unwrap().to_owned();
                (key, id, version.is_latest().unwrap(), etag, version.size().unwrap())
            }));
            found.1.extend(page.delete_markers().iter().map(|marker| {
                let (key, id) = (marker.key().unwrap().to_owned(), marker.version_id().unwrap().to_owned());
                (key, id, marker.is_latest().unwrap())
            }));
            found.2.extend(common(page.common_prefixes()));
            if page.is_truncated() != Some(true) {
                break;
            }
            (key, id) = (page.next_key_marker, page.next_version_id_marker);
            assert!(key.is_some(), "{}: a truncated page needs a next marker", self.context);
        }
        self.assert_same((expected, markers, prefixes), found);
    }

    pub async fn list_uploads(&mut self, bucket_index: usize) {
        let query = self.query(bucket_index);
        let mut all: Vec<_> =
            self.buckets[bucket_index].uploads.iter().map(|upload| (&upload.key, &upload.id)).collect();
        // Uploads of one key are listed in creation order, which the stable sort preserves.
        all.sort_by_key(|(key, _)| *key);
        let each = all.into_iter().map(|(key, id)| (key.as_str(), (key.clone(), id.clone())));
        let expected = query.split(each);
        let mut found = (Vec::new(), Vec::new());
        let (mut key, mut id) = (None, None);
        loop {
            let name = &self.buckets[bucket_index].name;
            let list = self.s3.list_multipart_uploads().bucket(name).prefix(query.prefix).max_uploads(query.page);
            let list = list.set_delimiter(query.delimiter()).set_key_marker(key).set_upload_id_marker(id);
            let response = list.send().await;
            let page = self.check_result(Ok(()), response).expect("the request succeeds");
            query.check_page(page.uploads().len() + page.common_prefixes().len(), page.is_truncated());
            found.0.extend(
                page.uploads()
                    .iter()
                    .map(|upload| (upload.key().unwrap().to_owned(), upload.upload_id().unwrap().to_owned())),
            );
            found.1.extend(common(page.common_prefixes()));
            if page.is_truncated() != Some(true) {
                break;
            }
            (key, id) = (page.next_key_marker, page.next_upload_id_marker);
            assert!(key.is_some(), "{}: a truncated page needs a next marker", self.context);
        }
        self.assert_same(expected, found);
    }
}
