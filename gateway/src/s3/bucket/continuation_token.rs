//! Continuation tokens of listings, which are opaque to clients.
//!
//! A token is a format version and the last entry returned, in base64. It holds no secret, and a forged token reveals
//! no more than `start-after` would. The token of an alias ends with `.` and its log index, so that a listing fails instead of
//! mixing two moments, as it would if a snapshot were replaced.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use cairn_core::{BucketName, LogIndex};
use cairn_metadata::query::ListStart;
use s3s::{S3Result, s3_error};

const VERSION: u8 = 1;
pub const KEY: u8 = b'k';
const PREFIX: u8 = b'p';
const BUCKET: u8 = b'b';

fn suffix(at: Option<LogIndex>) -> String {
    at.map_or_else(String::new, |index| format!(".{}", index.0))
}

pub fn encode(start: &ListStart, at: Option<LogIndex>) -> String {
    let token = match start {
        ListStart::Key(key) => write(KEY, key.as_ref()),
        ListStart::CommonPrefix(prefix) => write(PREFIX, prefix.as_ref()),
    };
    token + &suffix(at)
}

pub fn decode(token: &str, at: Option<LogIndex>) -> S3Result<ListStart> {
    let token = token.strip_suffix(&suffix(at)).filter(|token| !token.contains('.')).ok_or_else(|| {
        s3_error!(InvalidArgument, "The continuation token provided is incorrect, or belongs to another moment")
    })?;
    match read(token)? {
        (KEY, key) => Ok(ListStart::Key(key)),
        (PREFIX, prefix) => Ok(ListStart::CommonPrefix(prefix)),
        _ => Err(invalid_token()),
    }
}

pub fn encode_bucket(name: &BucketName) -> String {
    write(BUCKET, name.as_str())
}

pub fn decode_bucket(token: &str) -> S3Result<BucketName> {
    match read(token)? {
        (BUCKET, name) => BucketName::new(name).map_err(|_| invalid_token()),
        _ => Err(invalid_token()),
    }
}

fn write(kind: u8, text: &str) -> String {
    BASE64.encode([&[VERSION, kind], text.as_bytes()].concat())
}

fn read(token: &str) -> S3Result<(u8, String)> {
    if token.len() > 2 * OBJECT_KEY_BYTES_MAX {
        return Err(invalid_token());
    }
    let bytes = BASE64.decode(token).map_err(|_| invalid_token())?;
    match bytes.split_at_checked(2) {
        Some(([VERSION, kind], text)) => {
            String::from_utf8(text.to_vec()).map(|text| (*kind, text)).map_err(|_| invalid_token())
        }
        _ => Err(invalid_token()),
    }
}

fn invalid_token() -> s3s::S3Error {
    s3_error!(InvalidArgument, "The continuation token provided is incorrect")
}
