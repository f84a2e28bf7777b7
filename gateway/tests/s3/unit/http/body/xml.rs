//! Tests of `http::body::xml`.

use cairn_gateway::http::body::BodyError;
use cairn_gateway::http::body::xml::{DEPTH_MAX, check_xml};

fn check_rule(content: &str) -> Result<(), BodyError> {
    check_xml(format!("<Configuration>\n <Rule>{content}</Rule>\n</Configuration>").as_bytes())
}

#[test]
fn content_that_would_be_dropped_is_rejected() {
    for content in [
        "<Filter>logs/</Filter>",
        r#"<Filter xmlns="x" >logs/</Filter>"#,
        r#"<Filter Prefix="logs/"/>"#,
        r#"<Filter><Prefix value="logs/"/></Filter>"#,
        "<Filter logs/>",
        r#"<Object VersionId="1"><Key>a</Key></Object>"#,
        "<TagSet><tag/></TagSet>",
        "<Filter><!-- -->logs/</Filter>",
        "<Filter>&#97;</Filter>",
        "<Filter><And>logs/</And></Filter>",
        "<Filter><Prefix/>logs/</Filter>",
        "<Object>v1<Key>a</Key></Object>",
        "<Object><Key>a</Key>v1</Object>",
        "<Days>1,000</Days>",
        "<Days>1<!-- -->e3</Days>",
        "<ObjectSizeGreaterThan>10 MB</ObjectSizeGreaterThan>",
        &"<a>".repeat(DEPTH_MAX),
    ] {
        assert_eq!(check_rule(content), Err(BodyError::Xml), "{content}");
    }
    for document in [
        "<LegalHold>ON</LegalHold>",
        "<CompleteMultipartUpload><Part/><part/></CompleteMultipartUpload>",
        "<WebsiteConfiguration><errorDocument/></WebsiteConfiguration>",
        r#"<Retention Mode="COMPLIANCE"/>"#,
        "<Retention><mode>GOVERNANCE</mode></Retention>",
        "<Delete><Object><Key>a</Key></Object><VersionId>1</VersionId></Delete>",
        "<LifecycleConfiguration><Rule/><Filter/></LifecycleConfiguration>",
    ] {
        assert_eq!(check_xml(document.as_bytes()), Err(BodyError::Xml), "{document}");
    }
    assert_eq!(check_rule("<Key>a<![CDATA[.tmp]]></Key>"), Err(BodyError::Cdata));
}

#[test]
fn ordinary_documents_pass() {
    for content in [
        r#"<Filter xmlns="x"/><TagSet><Tag/></TagSet>"#,
        "<Filter>\n  <!-- <![CDATA[ --> <Prefix> a &amp; b </Prefix>\n</Filter>",
        r#"<Grant><Grantee xmlns:xsi="x" xsi:type="Group"><URI>a</URI></Grantee></Grant>"#,
        "<Expiration><Days>-1</Days></Expiration><Key>Filter</Key>",
    ] {
        assert_eq!(check_rule(content), Ok(()), "{content}");
    }
}
