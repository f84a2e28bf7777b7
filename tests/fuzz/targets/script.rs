//! Turns the text of a request into signed HTTP, and sends it to the gateway through hyper.
//!
//! ```text
//! [@MODE ]METHOD TARGET     the modes are alice, session, presigned, iam, sts, form, v2 and raw; without one, root signs
//! name: value
//!
//! body
//! ```
//!
//! `$Name` stands for the latest value of the element `Name` in a response. `$md5`, `$large`, `$date` and `$credential` are
//! computed, and so is `$signature` in a form or a chunked body, whose line ends become CRLF. A form has its policy between
//! `<<` and `>>`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_gateway::frontend::Peer;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::server::Server;
use super::{replace, split};

pub const ROOT: (&str, &str) = ("root", "root-secret");
pub const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const VARIABLES: [&str; 8] =
    ["ID", "UploadId", "VersionId", "ETag", "NextContinuationToken", "AccessKeyId", "SecretAccessKey", "SessionToken"];

/// Longer than any wait that a valid request can specify, so that only a hang causes a timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(100);

/// How long to read a response body. The limit is needed because some responses are endless streams.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

pub type Variables = BTreeMap<&'static str, String>;

pub struct Session<'a> {
    pub server: &'a Server,
    pub variables: Variables,
}

pub struct Response {
    /// Zero if the connection was closed without a response.
    pub status: u16,
    /// The head and the body.
    pub text: String,
}

impl Session<'_> {
    /// Returns `None` if there is no response in time.
    pub async fn send(&mut self, request: &[u8]) -> Option<Response> {
        let (gateway, raw) = (self.server.node.gateway(), self.encode(request));
        let service = hyper::service::service_fn(|mut request| async move {
            request.extensions_mut().insert(Peer::new([10, 0, 0, 9].into(), true));
            Ok::<_, Infallible>(gateway.handle(request).await)
        });
        let ((mut client, server), mut response) = (tokio::io::duplex(raw.len() + (1 << 16)), Vec::new());
        client.write_all(&raw).await.unwrap();
        client.shutdown().await.unwrap();
        let serve = async {
            let mut builder = hyper::server::conn::http1::Builder::new();
            let result = builder.half_close(true).serve_connection(hyper_util::rt::TokioIo::new(server), service).await;
            assert!(!result.as_ref().is_err_and(hyper::Error::is_user), "the response is invalid: {result:?}");
            std::future::pending().await
        };
        let receive = async {
            timeout(RESPONSE_TIMEOUT, client.read_buf(&mut response)).await.ok()?.unwrap();
            _ = timeout(BODY_TIMEOUT, client.read_to_end(&mut response)).await;
            Some(())
        };
        tokio::select! { biased; () = serve => {}, received = receive => received? }
        let text = String::from_utf8_lossy(&response).trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n").to_owned();
        // Scan in reverse, so that if several XML elements have the same name, the first one sets the variable.
        for (element, value) in text.rsplit('<').filter_map(|rest| rest.split_once('>')) {
            let name = VARIABLES.into_iter().find(|name| *name == element);
            self.variables.extend(name.map(|name| (name, value.replace("&quot;", "\""))));
        }
        Some(Response { status: text.get(9..12).map_or(0, |status| status.parse().unwrap()), text })
    }

    /// Replaces the variables whose values do not depend on the body.
    fn expand(&self, request: &[u8], date: &str, credential: &str) -> Vec<u8> {
        let mut request = request.to_vec();
        let variables = self.variables.iter().map(|(name, value)| (*name, value.as_str()));
        for (name, value) in variables.chain([("date", date), ("credential", credential)]) {
            if request.contains(&b'$') {
                request = replace(&request, format!("${name}").as_bytes(), value.as_bytes());
            }
        }
        let (before, after) = cut(&request, b"$large");
        let large = vec![b'x'; if before.len() < request.len() { 70_000 } else { 0 }];
        [before, &large, after].concat()
    }

    fn encode(&self, request: &[u8]) -> Vec<u8> {
        let (mode, request) = request.strip_prefix(b"@").map_or((&b""[..], request), |rest| cut(rest, b" "));
        let variable = |name| self.variables.get(name).map_or("", String::as_str);
        let (access_key, secret_key) = match mode {
            b"alice" => ("ALICEALICEALICE1", "alice-secret-key"),
            b"session" => (variable("AccessKeyId"), variable("SecretAccessKey")),
            _ => ROOT,
        };
        let service = if let b"iam" | b"sts" = mode { str::from_utf8(mode).unwrap() } else { "s3" };
        let now = cairn_admin_api::format::timestamp(SystemClock::start().wall());
        let date = now[..19].replace(['-', ':'], "") + "Z";
        let signer = Signer { secret_key, scope: format!("{}/us-east-1/{service}/aws4_request", &date[..8]), date };
        let credential = format!("{access_key}/{}", signer.scope);
        let request = self.expand(request, &signer.date, &credential);
        let (head, body) = cut(&request, b"\n\n");
        let head = replace(head, b"$md5", BASE64.encode(md5::Md5::digest(body)).as_bytes());
        let (line, fields) = cut(&head, b"\n");
        let (method, target) = cut(line, b" ");
        let mut headers = parse_headers(fields);
        let (hash, (path, query)) = (hex::encode(Sha256::digest(body)), cut(target, b"?"));
        let mut add = |name: &str, value| headers.entry(name.into()).or_insert(vec![value])[0];
        add("host", b"localhost");
        if mode == b"session" {
            add("x-amz-security-token", variable("SessionToken").as_bytes());
        }
        let (mut target, mut body, mut authorization) = (target.to_vec(), body.to_vec(), Vec::new());
        match mode {
            b"raw" => {}
            b"form" => {
                let (before, (policy, after)) = (cut(&body, b"<<").0, cut(cut(&body, b"<<").1, b">>"));
                let policy = BASE64.encode(policy);
                let form = replace(&[before, policy.as_bytes(), after].concat(), b"\n", b"\r\n");
                body = replace(&form, b"$signature", signer.sign(&policy).as_bytes());
            }
            b"v2" => {
                add("x-amz-date", signer.date.as_bytes());
                let signed = headers.iter().filter(|(name, _)| name.starts_with(b"x-amz-"));
                let text = [method, b"\n\n\n\n", &canonical(signed), &target].concat();
                let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret_key.as_bytes());
                let signature = BASE64.encode(ring::hmac::sign(&key, &text));
                authorization = format!("authorization: AWS {access_key}:{signature}\r\n").into();
            }
            b"presigned" => {
                let (credential, names) = (credential.replace('/', "%2F"), names(&headers).join(&b"%3B"[..]));
                let fixed =
                    format!("&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&X-Amz-SignedHeaders=");
                let query = [query, fixed.as_bytes(), &names].concat();
                let signature = signer.sign_request([method, path, &query], &headers, b"UNSIGNED-PAYLOAD");
                target = [path, b"?", &query, b"&X-Amz-Signature=", signature.as_bytes()].concat();
            }
            _ => {
                add("x-amz-date", signer.date.as_bytes());
                let payload = add("x-amz-content-sha256", hash.as_bytes());
                let signature = signer.sign_request([method, path, query], &headers, payload);
                let start = format!("authorization: AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=");
                let end = format!(", Signature={signature}\r\n");
                authorization = [start.as_bytes(), &names(&headers).join(&b';'), end.as_bytes()].concat();
                if payload.starts_with(b"STREAMING") {
                    body = signer.sign_chunks(&replace(&body, b"\n", b"\r\n"), signature);
                }
            }
        }
        let length = body.len().to_string();
        if !headers.contains_key(&b"transfer-encoding"[..]) {
            headers.entry("content-length".into()).or_insert(vec![length.as_bytes()]);
        }
        let lines =
            headers.iter().flat_map(|(name, values)| values.iter().flat_map(move |it| [name, &b": "[..], it, b"\r\n"]));
        [method, b" ", &target, b" HTTP/1.1\r\n", &lines.collect::<Vec<_>>().concat(), &authorization, b"\r\n", &body]
            .concat()
    }
}

/// The bytes before and after the first separator.
pub fn cut<'a>(bytes: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    memchr::memmem::find(bytes, separator).map_or((bytes, &[]), |at| (&bytes[..at], &bytes[at + separator.len()..]))
}

fn parse_headers(fields: &[u8]) -> BTreeMap<Vec<u8>, Vec<&[u8]>> {
    let mut headers = BTreeMap::<_, Vec<_>>::new();
    for (name, value) in split(fields, b"\n").into_iter().filter(|it| !it.is_empty()).map(|it| cut(it, b":")) {
        headers.entry(name.to_ascii_lowercase()).or_default().push(value.trim_ascii());
    }
    headers
}

fn canonical<'a>(headers: impl Iterator<Item = (&'a Vec<u8>, &'a Vec<&'a [u8]>)>) -> Vec<u8> {
    headers.flat_map(|(name, values)| [name, &b":"[..], &values.join(&b','), b"\n"].concat()).collect()
}

fn names<T>(headers: &BTreeMap<Vec<u8>, T>) -> Vec<&[u8]> {
    headers.keys().map(Vec::as_slice).collect()
}

/// A SigV4 signer that also signs malformed requests.
struct Signer<'a> {
    secret_key: &'a str,
    date: String,
    scope: String,
}

impl Signer<'_> {
    fn sign(&self, text: &str) -> String {
        let mac = |key: Vec<u8>, text: &str| {
            Hmac::<Sha256>::new_from_slice(&key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
        };
        hex::encode(self.scope.split('/').chain([text]).fold(format!("AWS4{}", self.secret_key).into_bytes(), mac))
    }

    /// In the string to sign, `context` goes between the scope and the hash of the content.
    fn sign_content(&self, kind: &str, context: &str, content: &[u8]) -> String {
        let hash = hex::encode(Sha256::digest(content));
        self.sign(&format!("AWS4-HMAC-SHA256{kind}\n{}\n{}\n{context}{hash}", self.date, self.scope))
    }

    fn sign_request(
        &self,
        [method, path, query]: [&[u8]; 3],
        headers: &BTreeMap<Vec<u8>, Vec<&[u8]>>,
        payload: &[u8],
    ) -> String {
        let encode = |text| percent_encode(&percent_decode(text).collect::<Vec<_>>(), ESCAPED).to_string();
        let pairs = split(query, b"&").into_iter().filter(|pair| !pair.is_empty()).map(|pair| cut(pair, b"="));
        let mut pairs: Vec<_> = pairs.map(|(name, value)| [encode(name), encode(value)]).collect();
        pairs.sort();
        let query = pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&");
        let request =
            [method, path, query.as_bytes(), &canonical(headers.iter()), &names(headers).join(&b';'), payload];
        self.sign_content("", "", &request.join(&b'\n'))
    }

    /// Replaces each `$signature` of an aws-chunked body.
    fn sign_chunks(&self, body: &[u8], mut previous: String) -> Vec<u8> {
        let pieces = split(body, b"$signature");
        let mut signed = pieces[0].to_vec();
        for pair in pieces.windows(2) {
            previous = match pair[0].strip_suffix(b"x-amz-trailer-signature:") {
                Some(trailers) => {
                    let trailers = replace(trailers.trim_ascii_start(), b"\r", b"");
                    self.sign_content("-TRAILER", &format!("{previous}\n"), &trailers)
                }
                None => {
                    let is_last = pair[0].ends_with(b"\n0;chunk-signature=");
                    let data = split(pair[1], b"\r\n").get(1).copied().filter(|_| !is_last).unwrap_or_default();
                    self.sign_content("-PAYLOAD", &format!("{previous}\n{}\n", hex::encode(Sha256::digest(b""))), data)
                }
            };
            signed.extend([previous.as_bytes(), pair[1]].concat());
        }
        signed
    }
}
