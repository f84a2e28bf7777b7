//! Client-side SigV4: header signatures, presigned URLs and signed chunks.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::SystemTime;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::macros::format_description;

#[derive(Debug, Clone)]
pub struct Signer {
    pub access_key: String,
    pub secret_key: String,
    pub time: OffsetDateTime,
    pub region: String,
    pub service: String,
}

impl Signer {
    pub fn new(access_key: &str, secret_key: &str) -> Self {
        let time = OffsetDateTime::from(
            SystemTime::UNIX_EPOCH
                + cairn_core::Clock::wall(&*cairn_core::clock::SystemClock::start())
                    .to_system()
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .unwrap(),
        );
        let (region, service) = ("us-east-1".into(), "s3".into());
        Self { access_key: access_key.into(), secret_key: secret_key.into(), time, region, service }
    }

    pub fn timestamp(&self) -> String {
        self.time.format(format_description!("[year][month][day]T[hour][minute][second]Z")).unwrap()
    }

    fn scope(&self) -> String {
        format!("{}/{}/{}/aws4_request", &self.timestamp()[..8], self.region, self.service)
    }

    pub fn credential(&self) -> String {
        format!("{}/{}", self.access_key, self.scope())
    }

    pub fn sign(&self, text: &str) -> String {
        let first = hmac(format!("AWS4{}", self.secret_key).as_bytes(), &self.timestamp()[..8]);
        let key = [&self.service, "aws4_request"].iter().fold(hmac(&first, &self.region), |key, part| hmac(&key, part));
        hex::encode(hmac(&key, text))
    }

    fn string_to_sign(&self, canonical: &str) -> String {
        format!("AWS4-HMAC-SHA256\n{}\n{}\n{}", self.timestamp(), self.scope(), hash(canonical.as_bytes()))
    }

    /// Signs a request and returns its headers and signature. Header names must be in lower case.
    pub fn sign_headers(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &BTreeMap<String, String>,
        payload: &str,
    ) -> (BTreeMap<String, String>, String) {
        let mut headers = headers.clone();
        headers.insert("x-amz-date".into(), self.timestamp());
        headers.insert("x-amz-content-sha256".into(), payload.into());
        let names: Vec<_> = headers.keys().cloned().collect();
        let names = names.join(";");
        let mut canonical = format!("{method}\n{path}\n{}\n", canonical_query(query));
        for (name, value) in &headers {
            writeln!(canonical, "{name}:{}", value.trim()).unwrap();
        }
        write!(canonical, "\n{names}\n{payload}").unwrap();
        let signature = self.sign(&self.string_to_sign(&canonical));
        let credential = format!("{}/{}", self.access_key, self.scope());
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature}");
        headers.insert("authorization".into(), authorization);
        (headers, signature)
    }

    pub fn presigned(&self, method: &str, host: &str, path: &str, expires: u32) -> String {
        self.presigned_with(method, host, path, expires, "")
    }

    /// Like [`Self::presigned`], with extra parameters that begin with `&`.
    pub fn presigned_with(&self, method: &str, host: &str, path: &str, expires: u32, extra: &str) -> String {
        let credential = format!("{}/{}", self.access_key, self.scope());
        let query = format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={}&X-Amz-Expires={expires}&X-Amz-SignedHeaders=host{extra}",
            credential.replace('/', "%2F"),
            self.timestamp(),
        );
        let canonical = format!("{method}\n{path}\n{}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD", canonical_query(&query));
        format!("{query}&X-Amz-Signature={}", self.sign(&self.string_to_sign(&canonical)))
    }

    pub fn signed_chunks(&self, seed: &str, body: &[u8], chunk: usize, trailers: &[(&str, &str)]) -> Vec<u8> {
        let mut signed = Vec::new();
        let mut previous = seed.to_owned();
        for part in body.chunks(chunk).chain([&[][..]]) {
            let empty = hash(b"");
            let head =
                format!("AWS4-HMAC-SHA256-PAYLOAD\n{}\n{}\n{previous}\n{empty}\n", self.timestamp(), self.scope());
            previous = self.sign(&format!("{head}{}", hash(part)));
            signed.extend_from_slice(format!("{:x};chunk-signature={previous}\r\n", part.len()).as_bytes());
            signed.extend_from_slice(part);
            if !part.is_empty() || trailers.is_empty() {
                signed.extend_from_slice(b"\r\n");
            }
        }
        if !trailers.is_empty() {
            let text: String = trailers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
            let head = format!("AWS4-HMAC-SHA256-TRAILER\n{}\n{}\n{previous}\n", self.timestamp(), self.scope());
            let signature = self.sign(&format!("{head}{}", hash(text.as_bytes())));
            for (name, value) in trailers {
                signed.extend_from_slice(format!("{name}:{value}\r\n").as_bytes());
            }
            signed.extend_from_slice(format!("x-amz-trailer-signature:{signature}\r\n\r\n").as_bytes());
        }
        signed
    }
}

pub fn unsigned_chunks(body: &[u8], chunk: usize, trailers: &[(&str, &str)]) -> Vec<u8> {
    let mut chunked = Vec::new();
    for part in body.chunks(chunk) {
        chunked.extend_from_slice(format!("{:x}\r\n", part.len()).as_bytes());
        chunked.extend_from_slice(part);
        chunked.extend_from_slice(b"\r\n");
    }
    chunked.extend_from_slice(b"0\r\n");
    for (name, value) in trailers {
        chunked.extend_from_slice(format!("{name}:{value}\r\n").as_bytes());
    }
    chunked.extend_from_slice(b"\r\n");
    chunked
}

fn canonical_query(query: &str) -> String {
    let mut pairs: Vec<_> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    pairs.sort_unstable();
    let pairs: Vec<_> = pairs.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.join("&")
}

pub fn hash(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}
