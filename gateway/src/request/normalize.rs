//! Requests whose heads s3s cannot read as they are meant.
//!
//! It takes one tag where HTTP allows a list, refuses a range or a date that it cannot parse where HTTP and AWS pass over
//! it, takes no metadata in several headers of one name and no text beyond ASCII in those that are given back, and does not
//! know that headers may stand in the query of a signed URL, or that a plus sign in the name of a copy's source is a space. Nothing of a head may be changed before its signature is
//! verified. So such a request is claimed as a route of our own: s3s verifies it and hands it over, it is mended here, and
//! goes through a second s3s without a signature, under the name of whoever signed it, if anybody did.
//!
//! ```text
//! s3s: signature -+-> access -> operation                       nearly all requests
//!                 +-> mend -> s3s without routes: access -> operation
//! ```

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, header};
use s3s::dto::{ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::{Body, S3Request, S3Result, s3_error};

use crate::authn::VerifiedKey;
use crate::http::query_string::{self, Pair, with_query};
use crate::s3::object::raw_headers::{CONTENT_HEADERS, NonAsciiHeaders, OriginalHeaders, non_ascii_value};

/// The parameters of a signature of version 4, in lower case.
const OF_SIGNATURES: &[&str] = &[
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-security-token",
    "x-amz-signature",
    "x-amz-signedheaders",
];

/// The headers of reads that are read by us, as they were sent, and that s3s may find malformed.
const OF_READS: [HeaderName; 5] =
    [header::IF_MATCH, header::IF_MODIFIED_SINCE, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE, header::RANGE];

/// Conditions of writes that name a tag. s3s wants it quoted, or made of letters and digits; AWS takes it as it is.
const TAGS_OF_WRITES: [HeaderName; 4] = [
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    HeaderName::from_static("x-amz-copy-source-if-match"),
    HeaderName::from_static("x-amz-copy-source-if-none-match"),
];

const COPY_SOURCE: HeaderName = HeaderName::from_static("x-amz-copy-source");

/// Headers of an answer that whoever signs a read may choose by a parameter.
const CHOSEN: [(&str, HeaderName); 5] = [
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-content-type", header::CONTENT_TYPE),
];

/// The header of the answer that a parameter chooses, where its text goes beyond ASCII.
fn chosen(pair: &Pair<'_>) -> Option<HeaderName> {
    let name = CHOSEN.iter().find(|(parameter, _)| pair.name == *parameter).map(|(_, name)| name.clone())?;
    let beyond = !pair.value.is_ascii() && HeaderValue::from_bytes(pair.value.as_bytes()).is_ok();
    beyond.then_some(name)
}

/// Whether a request needs to be mended.
pub fn is_needed(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let read = matches!(*method, Method::GET | Method::HEAD);
    if read && OF_READS.iter().any(|name| headers.contains_key(name) && !is_readable(headers, name)) {
        return true;
    }
    if !read && TAGS_OF_WRITES.iter().any(|name| unquoted(headers, name).is_some()) {
        return true;
    }
    if !read && with_spaces(headers).is_some() {
        return true;
    }
    if !read && !repeated_metadata(headers).is_empty() {
        return true;
    }
    if !read && CONTENT_HEADERS.iter().any(|name| non_ascii_value(headers, name).is_some()) {
        return true;
    }
    let query = uri.query().unwrap_or_default();
    let chooses = |pairs: Vec<Pair<'_>>| pairs.iter().any(|pair| chosen(pair).is_some());
    if *method == Method::GET && query.contains("response-") && query_string::pairs(query).is_ok_and(chooses) {
        return true;
    }
    // Most requests have no query at all, and most queries no signature.
    if !query.contains("X-Amz-Signature") {
        return false;
    }
    // What cannot be decoded is for s3s to refuse.
    query_string::pairs(query).is_ok_and(|pairs| pairs.iter().any(is_header))
}

/// A tag that s3s cannot read because it lacks its quotes, with them.
fn unquoted(headers: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    let sent = headers.get(name)?.to_str().ok()?.trim();
    if sent.contains(['"', ',']) || ETagCondition::parse_http_header(sent.as_bytes()).is_ok() {
        return None;
    }
    HeaderValue::try_from(format!("\"{sent}\"")).ok()
}

/// The source of a copy, where a space in its name is a plus sign, as in forms.
fn with_spaces(headers: &HeaderMap) -> Option<HeaderValue> {
    let sent = headers.get(&COPY_SOURCE)?.to_str().ok()?;
    sent.contains('+').then(|| HeaderValue::try_from(sent.replace('+', "%20")).ok())?
}

/// Names of metadata that came more than once.
fn repeated_metadata(headers: &HeaderMap) -> Vec<HeaderName> {
    // Nearly no request has any header twice.
    if headers.len() == headers.keys_len() {
        return Vec::new();
    }
    let repeated =
        |name: &&HeaderName| name.as_str().starts_with("x-amz-meta-") && headers.get_all(*name).iter().nth(1).is_some();
    headers.keys().filter(repeated).cloned().collect()
}

/// Makes one value, with commas, of metadata that came in several headers of one name: as AWS does, and signatures.
pub fn join_metadata(headers: &mut HeaderMap) {
    for name in repeated_metadata(headers) {
        let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::from_bytes(&values.join(&b","[..]));
        headers.insert(name, joined.expect("values and commas are a value"));
    }
}

fn is_readable(headers: &HeaderMap, name: &HeaderName) -> bool {
    let mut values = headers.get_all(name).iter();
    let (Some(only), None) = (values.next(), values.next()) else { return false };
    let Ok(text) = only.to_str() else { return false };
    if *name == header::RANGE {
        Range::parse(text).is_ok()
    } else if *name == header::IF_MATCH || *name == header::IF_NONE_MATCH {
        ETagCondition::parse_http_header(text.as_bytes()).is_ok()
    } else {
        Timestamp::parse(TimestampFormat::HttpDate, text).is_ok()
    }
}

fn is_of_signature(pair: &Pair<'_>) -> bool {
    OF_SIGNATURES.iter().any(|name| pair.name.eq_ignore_ascii_case(name))
}

/// Whether a parameter of a signed URL stands for a header: newer clients move them there.
fn is_header(pair: &Pair<'_>) -> bool {
    let begin = pair.name.get(.."x-amz-".len());
    begin.is_some_and(|begin| begin.eq_ignore_ascii_case("x-amz-")) && !is_of_signature(pair)
}

/// Mends a request whose signature was verified, if it has one.
pub fn normalize(request: S3Request<Body>) -> S3Result<Request<Body>> {
    let S3Request { input, method, uri, mut headers, mut extensions, credentials, trailing_headers, .. } = request;
    // Nobody else may choose what an answer says: the parameters of others stay, and are refused.
    let may_choose = method == Method::GET && credentials.is_some();
    if let Some(credentials) = credentials {
        extensions.insert(VerifiedKey { access_key: credentials.access_key });
    }
    // The body has left its chunks already, and what stood behind them is known to the first s3s alone.
    if let Some(trailers) = trailing_headers {
        extensions.insert(trailers);
    }
    let (mut kept, mut texts) = (Vec::new(), Vec::new());
    for pair in query_string::pairs(uri.query().unwrap_or_default())? {
        if is_header(&pair) {
            hoist(&pair, &mut headers)?;
        } else if let Some(name) = chosen(&pair).filter(|_| may_choose) {
            texts.push((name, pair.value.into_owned()));
        } else if !is_of_signature(&pair) {
            kept.push(pair.raw);
        }
    }
    headers.remove(header::AUTHORIZATION);
    if !texts.is_empty() {
        extensions.insert(NonAsciiHeaders(texts));
    }
    if matches!(method, Method::GET | Method::HEAD) {
        extensions.insert(OriginalHeaders(headers.clone()));
        OF_READS.iter().for_each(|name| while headers.remove(name).is_some() {});
    } else {
        join_metadata(&mut headers);
        if let Some(source) = with_spaces(&headers) {
            headers.insert(COPY_SOURCE, source);
        }
        if let Some(texts) = NonAsciiHeaders::take(&mut headers) {
            extensions.insert(texts);
        }
        for name in &TAGS_OF_WRITES {
            if let Some(quoted) = unquoted(&headers, name) {
                headers.insert(name, quoted);
            }
        }
    }
    let mut mended = Request::new(input);
    *mended.method_mut() = method;
    *mended.uri_mut() = with_query(&uri, &kept.join("&"));
    *mended.headers_mut() = headers;
    *mended.extensions_mut() = extensions;
    Ok(mended)
}

fn hoist(pair: &Pair<'_>, headers: &mut HeaderMap) -> S3Result<()> {
    let malformed = || s3_error!(InvalidArgument, "The parameter {} cannot be a header.", pair.name);
    let name = HeaderName::try_from(&*pair.name).map_err(|_| malformed())?;
    let value = HeaderValue::try_from(&*pair.value).map_err(|_| malformed())?;
    if headers.insert(&name, value.clone()).is_some_and(|sent| sent != value) {
        return Err(s3_error!(InvalidArgument, "{name} was sent with two values."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(sent: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in sent {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn only_what_s3s_cannot_read_is_mended() {
        let date = "Sun, 06 Nov 1994 08:49:37 GMT";
        for (sent, needed) in [
            (&[][..], false),
            (&[("range", "bytes=0-1"), ("if-match", "\"x\""), ("if-modified-since", date)], false),
            (&[("if-none-match", "*")], false),
            (&[("range", "bytes=1-0")], true),
            (&[("range", "bytes=0-1,3-4")], true),
            (&[("range", "bytes=0-1"), ("range", "bytes=0-1")], true),
            (&[("if-match", "\"x\""), ("if-match", "\"y\"")], true),
            (&[("if-none-match", "\"x\", y")], true),
            (&[("if-modified-since", "Sunday, 06-Nov-94 08:49:37 GMT")], true),
            (&[("if-unmodified-since", "never")], true),
        ] {
            for method in [Method::GET, Method::HEAD] {
                assert_eq!(is_needed(&method, &Uri::from_static("/b/k"), &headers(sent)), needed, "{sent:?}");
            }
            assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &headers(sent)), "s3s refuses: {sent:?}");
        }
    }

    #[test]
    fn a_tag_without_quotes_is_a_tag() {
        for (sent, needed) in
            [("a_b", true), ("\"a_b\"", false), ("*", false), ("ab12-3", false), ("\"a\", \"b\"", false)]
        {
            for name in &TAGS_OF_WRITES {
                let headers = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(sent))]);
                assert_eq!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &headers), needed, "{name}: {sent}");
            }
        }
    }

    #[test]
    fn a_plus_in_the_name_of_a_source_is_a_space() {
        for (sent, meant) in [("/b/a+b%2Bc", Some("/b/a%20b%2Bc")), ("/b/a%20b%2Bc", None)] {
            let sent = headers(&[("x-amz-copy-source", sent)]);
            assert_eq!(with_spaces(&sent), meant.map(HeaderValue::from_static));
            assert_eq!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), meant.is_some());
        }
    }

    #[test]
    fn metadata_of_one_name_is_one_value() {
        let mut sent = headers(&[("x-amz-meta-a", "1"), ("x-amz-meta-b", "2"), ("x-amz-meta-a", "3, 4"), ("via", "x")]);
        sent.append("via", HeaderValue::from_static("y"));
        assert!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
        join_metadata(&mut sent);
        assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), "other headers may come twice");
        assert_eq!(
            (sent["x-amz-meta-a"].to_str().unwrap(), sent["x-amz-meta-b"].to_str().unwrap(), sent.len()),
            ("1,3, 4", "2", 4)
        );
    }

    #[test]
    fn texts_beyond_ascii_go_around_s3s() {
        let name = "attachment; filename=\"é—.pdf\"";
        let mut sent = headers(&[("cache-control", "no-cache")]);
        sent.insert(header::CONTENT_DISPOSITION, HeaderValue::from_bytes(name.as_bytes()).unwrap());
        assert!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
        assert_eq!(
            NonAsciiHeaders::take(&mut sent),
            Some(NonAsciiHeaders(vec![(header::CONTENT_DISPOSITION, name.to_owned())]))
        );
        assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
        assert_eq!((NonAsciiHeaders::take(&mut sent), sent.len()), (None, 1));
        sent.insert(header::CONTENT_DISPOSITION, HeaderValue::from_bytes(b"\xE9").unwrap());
        assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), "no text: s3s refuses it");
    }

    #[test]
    fn an_answer_may_be_chosen_beyond_ascii() {
        for (query, needed) in [
            ("response-content-disposition=%C3%A9", true),
            ("response-content-disposition=e", false),
            ("response-content-disposition=%C3%A9%0A", false),
            ("response-expires=%C3%A9", false),
            ("prefix=response-%C3%A9", false),
        ] {
            let uri: Uri = format!("/b/k?{query}").parse().unwrap();
            assert_eq!(is_needed(&Method::GET, &uri, &HeaderMap::new()), needed, "{query}");
        }
    }

    #[test]
    fn headers_in_a_signed_query_are_found() {
        for (query, needed) in [
            ("X-Amz-Signature=s&X-Amz-Date=d&x-id=GetObject", false),
            ("X-Amz-Signature=s&x-amz-checksum-mode=ENABLED", true),
            ("X-Amz-Signature=s&X-Amz-Acl=private", true),
            ("X-Amz-Signature=s&X-Amz-Content-Sha256=UNSIGNED-PAYLOAD", false),
            ("x-amz-checksum-mode=ENABLED", false),
        ] {
            let uri: Uri = format!("/b/k?{query}").parse().unwrap();
            assert_eq!(is_needed(&Method::PUT, &uri, &HeaderMap::new()), needed, "{query}");
        }
    }
}
