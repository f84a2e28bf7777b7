//! GetBucketCors and PutBucketCors. [`crate::web::cors`] applies the rules.

use cairn_state_machine::rows::config::{BucketConfig, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::cors::{CORS_RULES_MAX, CorsRule};
use http::{HeaderName, HeaderValue};
use s3s::dto::{CORSConfiguration, CORSRule, GetBucketCorsOutput, PutBucketCorsInput};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

pub const METHODS: &[&str] = &["GET", "PUT", "POST", "DELETE", "HEAD"];

/// The S3 limit for a rule id.
const ID_BYTES_MAX: usize = 255;

pub fn get(decision: &Decision) -> Result<GetBucketCorsOutput, GatewayError> {
    match decision.config(ConfigKind::Cors)? {
        Some(BucketConfig::Cors(rules)) => {
            Ok(GetBucketCorsOutput { cors_rules: Some(rules.into_iter().map(to_s3).collect()) })
        }
        _ => Err(s3_error!(NoSuchCORSConfiguration, "The CORS configuration does not exist").into()),
    }
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketCorsInput) -> Result<(), GatewayError> {
    authorized.put_config(BucketConfig::Cors(parse(input.cors_configuration.cors_rules)?)).await
}

pub(super) fn normalize(sent: CORSConfiguration) -> S3Result<CORSConfiguration> {
    Ok(CORSConfiguration { cors_rules: parse(sent.cors_rules)?.into_iter().map(to_s3).collect() })
}

fn parse(rules: Vec<CORSRule>) -> S3Result<Vec<CorsRule>> {
    if rules.is_empty() || rules.len() > CORS_RULES_MAX {
        return Err(s3_error!(MalformedXML));
    }
    let rules = rules.into_iter().map(from_s3).collect::<S3Result<Vec<_>>>()?;
    if rules.iter().map(CorsRule::weight).sum::<usize>() > CONFIG_BYTES_MAX - 64 {
        return Err(s3_error!(InvalidRequest, "The CORS configuration exceeds 64 KiB."));
    }
    Ok(rules)
}

pub fn to_s3(rule: CorsRule) -> CORSRule {
    let some = |texts: Vec<String>| (!texts.is_empty()).then_some(texts);
    CORSRule {
        allowed_headers: some(rule.headers),
        allowed_methods: rule.methods,
        allowed_origins: rule.origins,
        expose_headers: some(rule.exposed),
        id: rule.id,
        max_age_seconds: rule.max_age_seconds.and_then(|seconds| i32::try_from(seconds).ok()),
    }
}

/// Validates a rule, including that all of its values can later be sent in response headers.
pub fn from_s3(rule: CORSRule) -> S3Result<CorsRule> {
    let CORSRule { allowed_headers, allowed_methods, allowed_origins, expose_headers, id, max_age_seconds } = rule;
    let (headers, exposed) = (allowed_headers.unwrap_or_default(), expose_headers.unwrap_or_default());
    if allowed_methods.is_empty() || allowed_origins.is_empty() || id.as_ref().is_some_and(|id| id.len() > ID_BYTES_MAX)
    {
        return Err(s3_error!(MalformedXML));
    }
    if let Some(method) = allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        let method = names::xml_text(method.clone());
        return Err(s3_error!(
            InvalidRequest,
            "Found unsupported HTTP method in CORS config. Unsupported method is {method}"
        ));
    }
    for pattern in allowed_origins.iter().chain(&headers) {
        if pattern.matches('*').count() > 1 {
            let pattern = names::xml_text(pattern.clone());
            return Err(s3_error!(InvalidRequest, "\"{pattern}\" can not have more than one wildcard."));
        }
    }
    let is_name = |name: &str| HeaderName::try_from(name).is_ok();
    let valid = allowed_origins.iter().all(|origin| HeaderValue::from_bytes(origin.as_bytes()).is_ok())
        && headers.iter().all(|name| is_name(&name.replace('*', "x")))
        && exposed.iter().all(|name| is_name(name));
    if !valid {
        return Err(s3_error!(InvalidRequest, "A CORS rule contains an invalid origin or header name."));
    }
    let max_age_seconds = max_age_seconds.map(u32::try_from).transpose().map_err(|_| s3_error!(MalformedXML))?;
    Ok(CorsRule { id, origins: allowed_origins, methods: allowed_methods, headers, exposed, max_age_seconds })
}
