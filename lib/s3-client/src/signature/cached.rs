//! Signing for the load generator: the signing key is cached for each second, and requests are already in canonical form.

use cairn_core::WallTime;
use s3s_sigv4::{AmzDate, calculate_signature_with_key, create_string_to_sign, derive_signing_key};

pub const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// An access key and its secret. `Debug` omits the secret.
#[derive(Clone)]
pub struct Key {
    pub access_key: String,
    pub secret_key: String,
}

cairn_core::opaque_debug!(Key, access_key);

#[derive(Debug, Clone, Copy)]
pub struct Signed<'a> {
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    /// URL-encoded and sorted by name, with `=` after every name.
    pub query: &'a str,
    /// The payload's SHA-256 in hexadecimal, or [`super::UNSIGNED`].
    pub body: &'a str,
}

pub struct CachedSigner {
    key: Key,
    region: String,
    time: Option<SigningTime>,
}

struct SigningTime {
    second: u64,
    date: AmzDate,
    signing_key: [u8; 32],
}

cairn_core::opaque_debug!(CachedSigner, key, region);

impl CachedSigner {
    pub fn new(key: Key, region: &str) -> Self {
        Self { key, region: region.to_owned(), time: None }
    }

    /// Returns the values of the `x-amz-date` and `authorization` headers.
    pub fn sign(&mut self, request: Signed<'_>, now: WallTime) -> (String, String) {
        let second = now.as_millis() / 1000;
        let time = match self.time.take() {
            Some(time) if time.second == second => time,
            _ => self.time_at(second),
        };
        let Signed { method, host, path, query, body } = request;
        let date = time.date.fmt_date();
        let timestamp = time.date.fmt_iso8601().to_string();
        // The path and query are already canonical; the library's builder would need them decoded first.
        let headers = "host;x-amz-content-sha256;x-amz-date";
        let canonical = format!(
            "{method}\n{path}\n{query}\nhost:{host}\nx-amz-content-sha256:{body}\nx-amz-date:{timestamp}\n\n{headers}\n{body}"
        );
        let scope = format!("{date}/{}/s3/aws4_request", self.region);
        let string_to_sign = create_string_to_sign(&canonical, &time.date, &self.region, "s3");
        let signature = hex::encode(calculate_signature_with_key(&string_to_sign, &time.signing_key));
        let access_key = &self.key.access_key;
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={access_key}/{scope},SignedHeaders={headers},Signature={signature}");
        self.time = Some(time);
        (timestamp, authorization)
    }

    fn time_at(&self, second: u64) -> SigningTime {
        let timestamp = super::timestamp(WallTime(second * 1000));
        let date = AmzDate::parse(&timestamp).expect("the timestamp is well-formed");
        let signing_key = derive_signing_key(&self.key.secret_key, &date, &self.region, "s3");
        SigningTime { second, date, signing_key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE_DATE: u64 = 1_369_353_600_000;

    fn signer() -> CachedSigner {
        let key = Key {
            access_key: "AKIAIOSFODNN7EXAMPLE".into(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
        };
        CachedSigner::new(key, "us-east-1")
    }

    fn get(query: &'static str) -> Signed<'static> {
        let host = "examplebucket.s3.amazonaws.com";
        Signed { method: "GET", host, path: "/", query, body: EMPTY_SHA256 }
    }

    #[test]
    fn signatures_match_aws_examples() {
        let mut signer = signer();
        for (query, signature) in [
            ("lifecycle=", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"),
            ("max-keys=2&prefix=J", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
        ] {
            let (timestamp, authorization) = signer.sign(get(query), WallTime(EXAMPLE_DATE));
            assert_eq!(timestamp, "20130524T000000Z");
            let expected = format!(
                "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
                 SignedHeaders=host;x-amz-content-sha256;x-amz-date,Signature={signature}"
            );
            assert_eq!(authorization, expected);
        }
    }

    #[test]
    fn cached_key_follows_the_clock() {
        let mut cached = signer();
        for later in [0, 1, 999, 1000, 86_399_999, 86_400_000, 0] {
            let now = WallTime(EXAMPLE_DATE + later);
            assert_eq!(cached.sign(get(""), now), signer().sign(get(""), now), "{later} ms later");
        }
    }

    #[test]
    fn debug_omits_secret() {
        assert!(!format!("{:?}", signer()).contains("wJalr"));
    }
}
