//! Tests of `s3::bucket::website`.

use cairn_gateway::s3::bucket::website::{from_s3, to_s3};
use s3s::dto::{
    Condition, ErrorDocument, IndexDocument, Protocol, Redirect, RedirectAllRequestsTo, RoutingRule as S3Rule,
    WebsiteConfiguration,
};

fn sent() -> WebsiteConfiguration {
    WebsiteConfiguration {
        error_document: Some(ErrorDocument { key: "errors/all.html".into() }),
        index_document: Some(IndexDocument { suffix: "index.html".into() }),
        redirect_all_requests_to: None,
        routing_rules: None,
    }
}

fn routed(condition: Option<Condition>, redirect: Redirect) -> WebsiteConfiguration {
    WebsiteConfiguration { routing_rules: Some(vec![S3Rule { condition, redirect }]), ..sent() }
}

fn redirect_all_config(host: &str, protocol: Option<&'static str>) -> WebsiteConfiguration {
    let to = RedirectAllRequestsTo { host_name: host.into(), protocol: protocol.map(Protocol::from_static) };
    WebsiteConfiguration {
        error_document: None,
        index_document: None,
        redirect_all_requests_to: Some(to),
        routing_rules: None,
    }
}

fn to(host: &str) -> Redirect {
    Redirect { host_name: Some(host.into()), ..Redirect::default() }
}

#[test]
fn configuration_round_trips() {
    let failed = |code: &str| {
        Some(Condition { http_error_code_returned_equals: Some(code.into()), key_prefix_equals: Some("a/".into()) })
    };
    let full = Redirect {
        http_redirect_code: Some("307".into()),
        protocol: Some(Protocol::from_static("https")),
        replace_key_prefix_with: Some("b/".into()),
        ..to("example.org")
    };
    for valid in [
        sent(),
        WebsiteConfiguration { error_document: None, ..sent() },
        redirect_all_config("example.org:8080", Some("https")),
        routed(None, to("example.org")),
        routed(failed("404"), full),
    ] {
        assert_eq!(to_s3(from_s3(valid.clone()).unwrap()), valid);
    }
}

/// The expected codes were recorded from AWS.
#[test]
fn invalid_configurations_are_rejected() {
    let both =
        WebsiteConfiguration { index_document: sent().index_document, ..redirect_all_config("example.org", None) };
    let index =
        |suffix: &str| WebsiteConfiguration { index_document: Some(IndexDocument { suffix: suffix.into() }), ..sent() };
    let replaces_twice = Redirect {
        replace_key_with: Some("a".into()),
        replace_key_prefix_with: Some("a".into()),
        ..Redirect::default()
    };
    let coded = |code: &str| Redirect { http_redirect_code: Some(code.into()), ..Redirect::default() };
    let failed = Condition { http_error_code_returned_equals: Some("200".into()), ..Condition::default() };
    let many = vec![S3Rule { condition: None, redirect: to("x") }; 51];
    for (rejected, code) in [
        (both, "InvalidArgument"),
        (WebsiteConfiguration { index_document: None, ..sent() }, "InvalidArgument"),
        (index(""), "InvalidArgument"),
        (index("a/b"), "InvalidArgument"),
        (redirect_all_config("example.org", Some("ftp")), "InvalidRequest"),
        (redirect_all_config("exa mple", None), "InvalidArgument"),
        (routed(None, replaces_twice), "InvalidRequest"),
        (routed(None, Redirect::default()), "MalformedXML"),
        (routed(Some(Condition::default()), to("x")), "InvalidRequest"),
        (routed(Some(failed), to("x")), "InvalidRequest"),
        (routed(None, coded("300")), "InvalidRequest"),
        (routed(None, coded("200")), "InvalidRequest"),
        (WebsiteConfiguration { routing_rules: Some(many), ..sent() }, "InvalidRequest"),
    ] {
        assert_eq!(from_s3(rejected.clone()).unwrap_err().code().as_str(), code, "{rejected:?}");
    }
}
