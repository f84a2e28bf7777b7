//! The actions of STS, including the forms without a role that MinIO's clients use.

use super::xml::Xml;
use super::{Call, Parameters, QueryError};
use crate::sso::Sso;
use crate::sts::{Issued, ROLE_SESSION_SECONDS, RoleRequest, SessionRequest};
use crate::{Access, Caller, Result};

/// GetCallerIdentity needs no permission, as in AWS.
pub(super) fn caller_identity(access: &mut Access<'_>, _: &Call, xml: &mut Xml) -> Result<()> {
    xml.text("Arn", access.principal().arn());
    xml.text("UserId", access.principal().unique_id());
    xml.text("Account", &access.account().to_string());
    Ok(())
}

fn write_credentials(xml: &mut Xml, Issued { credentials, .. }: &Issued) {
    xml.element("Credentials", |xml| {
        xml.text("AccessKeyId", &credentials.access_key);
        xml.text("SecretAccessKey", &credentials.secret_key);
        xml.text("SessionToken", &credentials.session_token);
        xml.time("Expiration", credentials.expires);
    });
}

fn write_session(xml: &mut Xml, issued: &Issued) {
    write_credentials(xml, issued);
    xml.element("AssumedRoleUser", |xml| {
        xml.text("Arn", &issued.arn);
        xml.text("AssumedRoleId", &issued.unique_id);
    });
}

/// Reads the duration and the session policies. Session tags are not read here, because only AssumeRole accepts them.
fn session_request(parameters: &Parameters) -> Result<SessionRequest> {
    Ok(SessionRequest {
        duration_seconds: parameters.parsed("DurationSeconds")?,
        policy: parameters.get("Policy").map(str::to_owned),
        policy_arns: parameters.list("PolicyArns", ".arn"),
        ..SessionRequest::default()
    })
}

fn role_request(parameters: &Parameters) -> Result<Option<RoleRequest<'_>>> {
    let Some(role_arn) = parameters.get("RoleArn") else {
        parameters.ignore(&["RoleSessionName"]);
        return Ok(None);
    };
    Ok(Some(RoleRequest { role_arn, session_name: parameters.required("RoleSessionName")?, external_id: None }))
}

pub(super) fn session_token(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let duration_seconds = call.parameters.parsed("DurationSeconds")?;
    write_credentials(xml, &access.get_session_token(&SessionRequest { duration_seconds, ..Default::default() })?);
    Ok(())
}

/// Without a role, the session has the caller's own permissions, limited by the session policies.
pub(super) fn assume_role(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (parameters, mut request) = (&call.parameters, session_request(&call.parameters)?);
    let issued = match role_request(parameters)? {
        Some(role) => {
            (request.tags, request.transitive_tag_keys) =
                (parameters.tags()?, parameters.list("TransitiveTagKeys", ""));
            access.assume_role(RoleRequest { external_id: parameters.get("ExternalId"), ..role }, &request)?
        }
        None => {
            request.duration_seconds.get_or_insert(ROLE_SESSION_SECONDS);
            access.get_session_token(&request)?
        }
    };
    write_session(xml, &issued);
    Ok(())
}

pub(super) async fn web_identity(sso: &Sso, caller: &Caller, parameters: &Parameters) -> Result<Xml, QueryError> {
    let token = parameters.required("WebIdentityToken")?;
    let (role, request) = (role_request(parameters)?, session_request(parameters)?);
    // minio-go also sends the other tokens that it got from the provider.
    parameters.ignore(&["WebIdentityAccessToken", "WebIdentityRefreshToken"]);
    parameters.require_all_read()?;
    let (identity, mut xml) = (sso.web_identity(caller, token, role, request).await?, Xml::default());
    write_session(&mut xml, &identity.issued);
    xml.text("SubjectFromWebIdentityToken", &identity.subject);
    xml.text("Audience", &identity.audience);
    xml.text("Provider", &identity.provider);
    Ok(xml)
}

pub(super) async fn ldap_identity(sso: &Sso, caller: &Caller, parameters: &Parameters) -> Result<Xml, QueryError> {
    let (username, password) = (parameters.required("LDAPUsername")?, parameters.required("LDAPPassword")?);
    let request = session_request(parameters)?;
    parameters.require_all_read()?;
    let (issued, mut xml) = (sso.ldap_identity(caller, username, password, request).await?, Xml::default());
    write_session(&mut xml, &issued);
    Ok(xml)
}
