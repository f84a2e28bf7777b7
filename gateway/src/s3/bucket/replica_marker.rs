//! The marker that a replication source keeps at its replica (ADR 0102). It is no object, but is named like one, so that a policy
//! for a prefix covers it.
//!
//! ```text
//! GET  /bucket/NAME?cairn-replica-marker
//! POST /bucket/NAME?cairn-replica-marker=TOKEN[&expected=TOKEN]
//! ```

use cairn_state_machine::batch::RELEASE_0_2_VERSION;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::replica_marker::{MarkerToken, StoredMarker};
use cairn_state_machine::{Operation, Row};
use http::{HeaderValue, Uri};
use s3s::{Body, S3Response, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::query_string;
use crate::protocol::error::GatewayError;

pub fn get(context: &Context, decision: &Decision) -> Result<S3Response<Body>, GatewayError> {
    require_upgrade(context)?;
    let Some(BucketConfig::ReplicaMarkers(markers)) = decision.config(ConfigKind::ReplicaMarkers)? else {
        return Ok(response(None));
    };
    let name = StoredMarker::digest(&decision.target().key()?);
    Ok(response(markers.iter().find(|marker| marker.name == name).map(|marker| marker.token)))
}

pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    uri: &Uri,
) -> Result<S3Response<Body>, GatewayError> {
    require_upgrade(context)?;
    let pairs = query_string::pairs(uri.query().unwrap_or_default())?;
    let invalid = || s3_error!(InvalidArgument, "The token of a replica marker must be NUMBER-NUMBER.");
    let parameter = |name: &str| {
        let sent = pairs.iter().find(|pair| pair.name == name);
        sent.map(|pair| MarkerToken::parse(&pair.value).ok_or_else(invalid)).transpose()
    };
    let token = parameter(MarkerToken::PARAMETER)?.ok_or_else(invalid)?;
    let expected = parameter("expected")?;
    let marker = StoredMarker { name: StoredMarker::digest(&authorized.peek().await?.target().key()?), token };
    authorized.change_bucket(|decision| Ok(Operation::PutReplicaMarker(decision.bucket(), marker, expected))).await?;
    Ok(response(Some(token)))
}

fn require_upgrade(context: &Context) -> Result<(), GatewayError> {
    if ClusterRow::get(&context.client.read_stale(), &())?.is_none_or(|it| it.machine_version < RELEASE_0_2_VERSION) {
        return Err(s3_error!(NotImplemented, "Replica markers are off until the upgrade is finalized.").into());
    }
    Ok(())
}

fn response(token: Option<MarkerToken>) -> S3Response<Body> {
    let text = token.map_or_else(|| "none".to_owned(), |token| token.to_string());
    let mut response = S3Response::new(Body::empty());
    response.headers.insert(MarkerToken::HEADER, HeaderValue::try_from(text).expect("a token is ASCII"));
    response
}
