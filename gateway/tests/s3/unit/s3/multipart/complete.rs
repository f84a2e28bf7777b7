//! Tests of `s3::multipart::complete`.

use cairn_gateway::s3::multipart::complete::{location, parse_parts};
use http::{HeaderMap, header};
use s3s::dto::{CompletedMultipartUpload, CompletedPart, ETag};

fn part(number: i32, tag: &str) -> CompletedPart {
    CompletedPart { part_number: Some(number), e_tag: Some(ETag::Strong(tag.to_owned())), ..CompletedPart::default() }
}

#[test]
fn part_list_is_validated() {
    let tag = "25f9e794323b453885f5181f1b624d0b";
    let parse = |parts| parse_parts(Some(CompletedMultipartUpload { parts }));
    assert_eq!(cairn_gateway::s3::multipart::complete::parse_parts(None).unwrap_err().code().as_str(), "MalformedXML");
    let list = parse(Some(vec![part(1, tag), part(10_000, "not one of ours")])).unwrap();
    assert_eq!((list[0].number, list[0].md5.is_some()), (1, true));
    assert_eq!((list[1].number, list[1].md5.is_some()), (10_000, false));
    let twice = parse(Some(vec![part(1, "one"), part(2, "other"), part(2, tag), part(3, tag)])).unwrap();
    assert_eq!(twice.iter().map(|part| part.number).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(twice[1].md5.is_some(), "the later entry wins");
    let nameless = CompletedPart { e_tag: None, ..part(1, tag) };
    let numberless = CompletedPart { part_number: None, ..part(1, tag) };
    for (list, code) in [
        (None, "InvalidRequest"),
        (Some(vec![]), "InvalidRequest"),
        (Some(vec![nameless]), "MalformedXML"),
        (Some(vec![numberless]), "MalformedXML"),
        (Some(vec![part(1, tag); 10_001]), "MalformedXML"),
        (Some(vec![part(2, tag), part(1, tag)]), "InvalidPartOrder"),
        (Some(vec![part(0, tag)]), "InvalidArgument"),
        (Some(vec![part(10_001, tag)]), "InvalidArgument"),
    ] {
        assert_eq!(parse(list).unwrap_err().code().as_str(), code);
    }
}

#[test]
fn location_matches_addressing_style() {
    for (host, expected) in [
        ("localhost:9000", "http://localhost:9000/photos/a%20b/c"),
        ("photos.localhost:9000", "http://photos.localhost:9000/a%20b/c"),
        ("photosy:80", "http://photosy:80/photos/a%20b/c"),
    ] {
        let headers = HeaderMap::from_iter([(header::HOST, host.parse().unwrap())]);
        assert_eq!(location("http", &headers, "photos", "a b/c"), expected);
        assert_eq!(location("https", &headers, "photos", "a b/c"), expected.replace("http", "https"));
    }
}
