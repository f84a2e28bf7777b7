//! The website configuration of a bucket. [`crate::web::website`] serves the website.

use cairn_state_machine::rows::config::{BucketConfig, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::website::{ROUTING_RULES_MAX, RedirectTarget, RoutingRule, Website};
use http::HeaderValue;
use http::uri::Authority;
use s3s::dto::{
    Condition, ErrorDocument, GetBucketWebsiteOutput, IndexDocument, Protocol, PutBucketWebsiteInput, Redirect,
    RedirectAllRequestsTo, RoutingRule as S3Rule, WebsiteConfiguration,
};
use s3s::{S3Error, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

pub fn no_website() -> S3Error {
    s3_error!(NoSuchWebsiteConfiguration, "The specified bucket does not have a website configuration")
}

pub fn get(decision: &Decision) -> Result<GetBucketWebsiteOutput, GatewayError> {
    let Some(BucketConfig::Website(website)) = decision.config(ConfigKind::Website)? else {
        return Err(no_website().into());
    };
    let WebsiteConfiguration { error_document, index_document, redirect_all_requests_to, routing_rules } =
        to_s3(website);
    Ok(GetBucketWebsiteOutput { error_document, index_document, redirect_all_requests_to, routing_rules })
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketWebsiteInput) -> Result<(), GatewayError> {
    authorized.put_config(BucketConfig::Website(parse(input.website_configuration)?)).await
}

pub(super) fn normalize(sent: WebsiteConfiguration) -> S3Result<WebsiteConfiguration> {
    Ok(to_s3(parse(sent)?))
}

fn parse(sent: WebsiteConfiguration) -> S3Result<Website> {
    let website = from_s3(sent)?;
    if website.weight() > CONFIG_BYTES_MAX - 64 {
        return Err(s3_error!(InvalidRequest, "The website configuration exceeds 64 KiB."));
    }
    Ok(website)
}

pub async fn delete(mut authorized: AuthorizedWrite) -> Result<(), GatewayError> {
    if authorized.peek().await?.config(ConfigKind::Website)?.is_none() {
        return Ok(());
    }
    authorized.remove_config(ConfigKind::Website).await
}

pub fn from_s3(sent: WebsiteConfiguration) -> S3Result<Website> {
    let WebsiteConfiguration { error_document, index_document, redirect_all_requests_to, routing_rules } = sent;
    let rules = routing_rules.unwrap_or_default();
    if let Some(RedirectAllRequestsTo { host_name, protocol }) = redirect_all_requests_to {
        if index_document.is_some() || error_document.is_some() || !rules.is_empty() {
            return Err(s3_error!(
                InvalidArgument,
                "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules."
            ));
        }
        let all_to =
            Some(RedirectTarget { host: host(host_name)?, protocol: protocol.map(parse_protocol).transpose()? });
        return Ok(Website { redirect_all: all_to, ..Website::default() });
    }
    let Some(IndexDocument { suffix }) = index_document else {
        return Err(s3_error!(
            InvalidArgument,
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty"
        ));
    };
    if suffix.is_empty() || suffix.contains('/') {
        return Err(s3_error!(InvalidArgument, "The IndexDocument Suffix is not well formed"));
    }
    let error = error_document.map(|document| document.key);
    if error.as_ref().is_some_and(String::is_empty) {
        return Err(s3_error!(InvalidArgument, "The ErrorDocument Key is not well formed"));
    }
    if rules.len() > ROUTING_RULES_MAX {
        let count = rules.len();
        return Err(s3_error!(
            InvalidRequest,
            "{count} routing rules provided, the number of routing rules in a website configuration is limited to \
             {ROUTING_RULES_MAX}."
        ));
    }
    let rules = rules.into_iter().map(rule).collect::<S3Result<_>>()?;
    Ok(Website { index: Some(suffix), error, redirect_all: None, rules })
}

/// Validates a host name, which will later be sent in a `Location` header.
fn host(name: String) -> S3Result<String> {
    match name.parse::<Authority>() {
        Ok(_) => Ok(name),
        Err(_) => Err(s3_error!(InvalidArgument, "{} is not a valid host name.", names::xml_text(name))),
    }
}

fn parse_protocol(protocol: Protocol) -> S3Result<String> {
    match protocol.as_str() {
        named @ (Protocol::HTTP | Protocol::HTTPS) => Ok(named.to_owned()),
        _ => Err(s3_error!(
            InvalidRequest,
            "Invalid protocol, protocol can be http or https. If not defined the protocol will be selected automatically."
        )),
    }
}

fn status(sent: &str, codes: core::ops::RangeInclusive<u16>, what: &str, valid: &str) -> S3Result<u16> {
    let status = sent.parse().ok().filter(|status| codes.contains(status));
    status.ok_or_else(|| {
        let sent = names::xml_text(sent.to_owned());
        s3_error!(InvalidRequest, "The provided HTTP {what} code ({sent}) is not valid. Valid codes are {valid}.")
    })
}

fn rule(sent: S3Rule) -> S3Result<RoutingRule> {
    let Redirect { host_name, http_redirect_code, protocol, replace_key_prefix_with, replace_key_with } = sent.redirect;
    let is_empty = host_name.is_none()
        && http_redirect_code.is_none()
        && protocol.is_none()
        && replace_key_prefix_with.is_none()
        && replace_key_with.is_none();
    if is_empty {
        return Err(s3_error!(MalformedXML));
    }
    if replace_key_prefix_with.is_some() && replace_key_with.is_some() {
        return Err(s3_error!(InvalidRequest, "You can only define ReplaceKeyPrefix or ReplaceKey but not both."));
    }
    let (prefix, failed) = match sent.condition {
        None => (None, None),
        Some(Condition { http_error_code_returned_equals: None, key_prefix_equals: None }) => {
            return Err(s3_error!(
                InvalidRequest,
                "Condition cannot be empty. To redirect all requests without a condition, the condition element \
                 shouldn't be present."
            ));
        }
        Some(condition) => {
            let failed = condition.http_error_code_returned_equals;
            (
                condition.key_prefix_equals,
                failed.map(|code| status(&code, 400..=599, "error", "4XX or 5XX")).transpose()?,
            )
        }
    };
    let code = http_redirect_code.map(|code| status(&code, 301..=399, "redirect", "3XX except 300"));
    Ok(RoutingRule {
        prefix,
        error_status: failed,
        host: host_name.map(host).transpose()?,
        protocol: protocol.map(parse_protocol).transpose()?,
        status: code.transpose()?,
        replace_prefix_with: replace_key_prefix_with,
        replace_key_with,
    })
}

pub fn to_s3(website: Website) -> WebsiteConfiguration {
    let Website { index, error, redirect_all: all_to, rules } = website;
    let rules: Vec<_> = rules.into_iter().map(rule_to_s3).collect();
    WebsiteConfiguration {
        error_document: error.map(|key| ErrorDocument { key }),
        index_document: index.map(|suffix| IndexDocument { suffix }),
        redirect_all_requests_to: all_to
            .map(|to| RedirectAllRequestsTo { host_name: to.host, protocol: to.protocol.map(Protocol::from) }),
        routing_rules: (!rules.is_empty()).then_some(rules),
    }
}

fn rule_to_s3(rule: RoutingRule) -> S3Rule {
    let RoutingRule {
        prefix,
        error_status: failed,
        host,
        protocol,
        status,
        replace_prefix_with: prefix_with,
        replace_key_with: key_with,
    } = rule;
    let conditioned = prefix.is_some() || failed.is_some();
    let condition =
        Condition { http_error_code_returned_equals: failed.map(|code| code.to_string()), key_prefix_equals: prefix };
    S3Rule {
        condition: conditioned.then_some(condition),
        redirect: Redirect {
            host_name: host,
            http_redirect_code: status.map(|code| code.to_string()),
            protocol: protocol.map(Protocol::from),
            replace_key_prefix_with: prefix_with,
            replace_key_with: key_with,
        },
    }
}

pub fn location(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).ok()
}
