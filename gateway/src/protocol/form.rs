//! Parses the fields of a POST form that precede its file.
//!
//! ```text
//! --boundary CRLF headers CRLF CRLF value CRLF
//! --boundary CRLF headers of the file CRLF CRLF the file ...
//! ```
//! This module does no I/O. The caller parses again from the start when more data has arrived, which is cheap because
//! the fields are limited in size.
//!
//! `s3s-multipart` would not replace this. It limits the headers of each part, but not the sum of the fields that an unauthenticated
//! client sends before the file. It also refuses boundaries that RFC 2046 forbids, overlooks a `Content-Disposition` after three other
//! headers, and leaves the escapes in file names, so forms that work today would fail.

use http::{HeaderMap, header};
use memchr::memmem;
use s3s::{S3Error, S3Result, s3_error};

/// Limit on the bytes before the file. S3 allows 20 KB of fields, and the part headers add to that.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;

/// The placeholder for the file name in field values.
const FILE_NAME: &str = "${filename}";

/// The fields in which `${filename}` is not substituted, because the signature is verified on their original text.
const SIGNED: &[&str] = &["policy", "signature", "x-amz-signature"];

/// The longest multipart boundary, from RFC 2046.
const BOUNDARY_BYTES_MAX: usize = 70;

/// The minimum length of the closing delimiter, not counting the boundary: CRLF and two hyphens on each side.
pub const END_BYTES: usize = 6;

/// The fields of a form that precede its file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Form {
    /// Unique lower-case names, and their values.
    pub fields: Vec<(String, String)>,
    /// The file name, without the directories that some browsers include.
    pub file_name: Option<String>,
    /// The offset at which the file begins.
    pub consumed: usize,
}

impl Form {
    /// Substitutes `${filename}` in all fields except the policy and signature. The policy is evaluated afterwards, so
    /// that it constrains the key that is really used. The total size is limited, because a short form can repeat a
    /// long name many times.
    pub fn expand(&mut self) -> S3Result<()> {
        let name = self.file_name.as_deref().unwrap_or_default();
        let mut bytes = 0;
        for (field, value) in &mut self.fields {
            if !SIGNED.contains(&field.as_str()) {
                let placeholders = value.matches(FILE_NAME).count();
                bytes += value.len() + placeholders * name.len();
                if bytes > HEAD_BYTES_MAX {
                    return Err(s3_error!(MaxPostPreDataLengthExceededError));
                }
                if placeholders > 0 {
                    *value = value.replace(FILE_NAME, name);
                }
            }
        }
        Ok(())
    }

    /// `name` must be in lower case.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }
}

/// The result of parsing the bytes received so far.
#[derive(Debug, PartialEq, Eq)]
pub enum FormProgress {
    Incomplete,
    /// All fields are parsed, and the file follows.
    File(Form),
}

pub fn malformed() -> S3Error {
    s3_error!(MalformedPOSTRequest, "The body of your POST request is not well-formed multipart/form-data.")
}

/// Extracts the multipart boundary from `Content-Type`.
pub fn boundary(headers: &HeaderMap) -> S3Result<String> {
    let sent = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let boundary = parameters(sent).into_iter().find(|(name, _)| name == "boundary").map(|(_, value)| value);
    let fits = |boundary: &String| !boundary.is_empty() && boundary.len() <= BOUNDARY_BYTES_MAX;
    boundary.filter(fits).ok_or_else(malformed)
}

/// The byte sequence that separates parts.
pub fn delimiter(boundary: &str) -> Vec<u8> {
    format!("\r\n--{boundary}").into_bytes()
}

/// Parses the bytes of a form that have arrived so far.
pub fn read(input: &[u8], boundary: &str) -> S3Result<FormProgress> {
    let delimiter = delimiter(boundary);
    // The first delimiter need not be preceded by a line break.
    let first = &delimiter[2..];
    let mut at = if input.starts_with(first) {
        first.len()
    } else {
        match memmem::find(input, &delimiter) {
            Some(before) => before + delimiter.len(),
            None => return Ok(FormProgress::Incomplete),
        }
    };
    let mut form = Form::default();
    loop {
        let part = &input[at..];
        if part.len() < 2 {
            return Ok(FormProgress::Incomplete);
        }
        if part.starts_with(b"--") {
            return Err(s3_error!(IncorrectNumberOfFilesInPostRequest));
        }
        if !part.starts_with(b"\r\n") {
            return Err(malformed());
        }
        let Some(end) = memmem::find(part, b"\r\n\r\n") else { return Ok(FormProgress::Incomplete) };
        let (name, file_name) = disposition(part.get(2..end).ok_or_else(malformed)?)?;
        at += end + 4;
        if name == "file" {
            form.file_name = file_name;
            form.consumed = at;
            return Ok(FormProgress::File(form));
        }
        let Some(length) = memmem::find(&input[at..], &delimiter) else { return Ok(FormProgress::Incomplete) };
        let value = std::str::from_utf8(&input[at..at + length]).map_err(|_| malformed())?;
        if form.field(&name).is_some() {
            return Err(s3_error!(InvalidArgument, "A form field was specified more than once."));
        }
        form.fields.push((name, value.to_owned()));
        at += length + delimiter.len();
    }
}

/// Returns the lower-case field name and the file name of a part.
fn disposition(headers: &[u8]) -> S3Result<(String, Option<String>)> {
    let headers = std::str::from_utf8(headers).map_err(|_| malformed())?;
    let line = headers.split("\r\n").filter_map(|line| line.split_once(':'));
    let mut line = line.filter(|(name, _)| name.trim().eq_ignore_ascii_case("content-disposition"));
    let (_, value) = line.next().ok_or_else(malformed)?;
    let (mut name, mut file_name) = (None, None);
    for (parameter, value) in parameters(value) {
        match parameter.as_str() {
            "name" => name = Some(value.to_ascii_lowercase()),
            "filename" => file_name = value.rsplit(['/', '\\']).next().map(str::to_owned),
            _ => {}
        }
    }
    Ok((name.filter(|name| !name.is_empty()).ok_or_else(malformed)?, file_name))
}

/// Parses header parameters into lower-case names and unquoted values. A backslash is literal unless a quote follows
/// it, because browsers send Windows paths unescaped.
fn parameters(value: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut rest = value;
    while let Some((_, after)) = rest.split_once(';') {
        rest = after.trim_start();
        let Some((name, input)) = rest.split_once('=') else { break };
        let mut text = String::new();
        if let Some(quoted) = input.strip_prefix('"') {
            let mut chars = quoted.char_indices().peekable();
            let mut end = quoted.len();
            while let Some((at, char)) = chars.next() {
                match char {
                    '\\' if chars.next_if(|(_, next)| *next == '"').is_some() => text.push('"'),
                    '"' => {
                        end = at;
                        break;
                    }
                    other => text.push(other),
                }
            }
            rest = &quoted[end..];
        } else {
            let end = input.find(';').unwrap_or(input.len());
            text.push_str(input[..end].trim());
            rest = &input[end..];
        }
        found.push((name.trim().to_ascii_lowercase(), text));
    }
    found
}
