//! Tests of `protocol::form`.

use cairn_gateway::protocol::form::{Form, FormProgress, HEAD_BYTES_MAX, boundary, read};
use http::{HeaderMap, header};
use s3s::S3Result;

const FORM: &str = "--xyz\r\nContent-Disposition: form-data; name=\"kEy\"\r\n\r\nfoo${filename}\r\n--xyz\r\n\
                    content-type: text/plain\r\nCONTENT-DISPOSITION: form-data; name=acl; filename=\"acl\"\r\n\r\n\r\nprivate\r\n\
                    --xyz\r\nContent-Disposition: form-data; filename=\"C:\\dir\\a \\\"b\\\";.txt\"; name=\"file\"\r\n\r\nthe file";

fn code(result: S3Result<FormProgress>) -> String {
    result.unwrap_err().code().as_str().to_owned()
}

#[test]
fn fields_are_read_until_the_file_begins() {
    let FormProgress::File(form) = read(FORM.as_bytes(), "xyz").unwrap() else { panic!("the form is complete") };
    assert_eq!(form.field("key"), Some("foo${filename}"));
    assert_eq!(form.field("acl"), Some("\r\nprivate"));
    assert_eq!(form.file_name.as_deref(), Some("a \"b\";.txt"));
    assert_eq!(&FORM[form.consumed..], "the file");
    let preamble = format!("to be ignored\r\n{FORM}");
    let FormProgress::File(later) = read(preamble.as_bytes(), "xyz").unwrap() else { panic!("the form is complete") };
    assert_eq!((later.fields, later.consumed), (form.fields, form.consumed + "to be ignored\r\n".len()));
}

#[test]
fn filename_is_substituted_in_unsigned_fields() {
    let fields = |fields: &[(&str, &str)]| -> Vec<(String, String)> {
        fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    let expanded = |sent: &[(&str, &str)], name: Option<&str>| {
        let mut form = Form { fields: fields(sent), file_name: name.map(str::to_owned), consumed: 0 };
        form.expand().map(|()| form.fields).map_err(|error| error.code().as_str().to_owned())
    };
    let sent = [("key", "a/${filename}-${filename}"), ("x-amz-meta-of", "${filename}"), ("policy", "${filename}")];
    let expected = [("key", "a/b-b"), ("x-amz-meta-of", "b"), ("policy", "${filename}")];
    assert_eq!(expanded(&sent, Some("b")), Ok(fields(&expected)));
    assert_eq!(expanded(&[("key", "a${filename}")], None), Ok(fields(&[("key", "a")])));
    assert_eq!(expanded(&[("key", "${filename}")], Some("${filename}")), Ok(fields(&[("key", "${filename}")])));
    let (long, many) = ("x".repeat(HEAD_BYTES_MAX / 4), "${filename}".repeat(5));
    assert_eq!(expanded(&[("key", &many)], Some(&long)), Err("MaxPostPreDataLengthExceededError".to_owned()));
}

#[test]
fn truncated_form_is_incomplete() {
    let begins = FORM.len() - "the file".len();
    for length in 0..begins {
        assert_eq!(read(&FORM.as_bytes()[..length], "xyz").unwrap(), FormProgress::Incomplete, "{length}");
    }
    assert!(matches!(read(&FORM.as_bytes()[..begins], "xyz").unwrap(), FormProgress::File(_)));
}

#[test]
fn malformed_form_is_rejected() {
    let one = "--x\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n1\r\n";
    for (text, expected) in [
        (format!("{one}--x--\r\n"), "IncorrectNumberOfFilesInPostRequest"),
        (format!("{one}{one}--x--"), "InvalidArgument"),
        ("--x?\r\n".to_owned(), "MalformedPOSTRequest"),
        ("--x\r\n\r\nvalue\r\n--x".to_owned(), "MalformedPOSTRequest"),
        ("--x\r\nContent-Type: a\r\n\r\nvalue\r\n--x".to_owned(), "MalformedPOSTRequest"),
        ("--x\r\nContent-Disposition: form-data\r\n\r\nvalue\r\n--x".to_owned(), "MalformedPOSTRequest"),
        ("--x\r\nContent-Disposition: form-data; name=\"\"\r\n\r\nvalue\r\n--x".to_owned(), "MalformedPOSTRequest"),
    ] {
        assert_eq!(code(read(text.as_bytes(), "x")), expected, "{text}");
    }
}

#[test]
fn valid_boundary_is_required() {
    let of = |value: &str| {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, value.parse().unwrap());
        boundary(&headers).ok()
    };
    assert_eq!(of("multipart/form-data; charset=utf-8; BOUNDARY=\"a b\"").as_deref(), Some("a b"));
    assert_eq!(of("multipart/form-data;boundary=ab;x=y").as_deref(), Some("ab"));
    assert_eq!(of("multipart/form-data"), None);
    assert_eq!(of("multipart/form-data; boundary="), None);
    assert_eq!(of(&format!("multipart/form-data; boundary={}", "x".repeat(71))), None);
}
