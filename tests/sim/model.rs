//! The reference model: for each key, the last acknowledged value and the later writes whose outcome is unknown.

use std::collections::BTreeMap;

use bytes::Bytes;

#[derive(Debug, Clone, Default)]
struct Expected {
    acknowledged: Option<Bytes>,
    maybe: Vec<Option<Bytes>>,
}

#[derive(Debug, Default)]
pub struct Model {
    keys: BTreeMap<String, Expected>,
}

impl Model {
    /// Records a write, or a delete if `body` is `None`.
    pub fn record_write(&mut self, key: &str, body: Option<Bytes>, acknowledged: bool) {
        let expected = self.keys.entry(key.to_owned()).or_default();
        if acknowledged {
            *expected = Expected { acknowledged: body, maybe: Vec::new() };
        } else {
            expected.maybe.push(body);
        }
    }

    pub fn keys(&self) -> Vec<String> {
        self.keys.keys().cloned().collect()
    }

    /// Checks that a read returned a possible value, which becomes the only possible one.
    pub fn check_read(&mut self, key: &str, found: Option<Bytes>) {
        let expected = self.keys.entry(key.to_owned()).or_default();
        let fits = found == expected.acknowledged || expected.maybe.contains(&found);
        assert!(
            fits,
            "{key}: found {:?} bytes, expected {:?}",
            found.as_ref().map(Bytes::len),
            expected.acknowledged.as_ref().map(Bytes::len)
        );
        *expected = Expected { acknowledged: found, maybe: Vec::new() };
    }

    /// The keys that a listing must show.
    pub fn present(&self) -> Vec<String> {
        let settled = self.keys.iter().inspect(|(key, expected)| {
            assert!(expected.maybe.is_empty(), "{key} has not been read since an unacknowledged write");
        });
        settled.filter(|(_, expected)| expected.acknowledged.is_some()).map(|(key, _)| key.clone()).collect()
    }
}
