//! The actions on OpenID Connect providers. They do not see LDAP providers.

use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::provider::{OidcProvider, Provider};
use cairn_state_machine::rows::identity::{Detail, EntityKind};

use super::xml::Xml;
use super::{Call, entities};
use crate::error::{IdentityError, Result};
use crate::{Access, sso};

/// ListOpenIDConnectProviders has no pagination, so it fails for an account with more providers than this.
const LISTED_MAX: usize = 1000;

pub(super) fn settings(stored: &Stored) -> Option<&OidcProvider> {
    let Detail::Provider(provider) = &stored.detail else { return None };
    let Provider::Oidc(settings) = &**provider else { return None };
    Some(settings)
}

fn open(access: &mut Access<'_>, call: &Call) -> Result<(Stored, OidcProvider)> {
    let stored = entities::open(access, call)?;
    let settings = settings(&stored).expect("an ARN resolves only to an OpenID Connect provider").clone();
    Ok((stored, settings))
}

pub(super) fn create(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let parameters = &call.parameters;
    let (client_ids, thumbprints) = (parameters.list("ClientIDList", ""), parameters.list("ThumbprintList", ""));
    let issuer = parameters.required("Url")?.to_owned();
    let settings = OidcProvider { issuer, client_ids, thumbprints, ..OidcProvider::default() };
    let created = access.create_oidc_provider(settings, parameters.tags()?)?;
    xml.text("OpenIDConnectProviderArn", &created.arn());
    xml.tags(&created.tags);
    Ok(())
}

pub(super) fn get(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (stored, settings) = open(access, call)?;
    // AWS omits the scheme, which is always https there.
    xml.text("Url", settings.issuer.strip_prefix("https://").unwrap_or(&settings.issuer));
    xml.strings("ClientIDList", &settings.client_ids);
    xml.strings("ThumbprintList", &settings.thumbprints);
    xml.time("CreateDate", stored.row.created);
    xml.tags(&stored.tags);
    Ok(())
}

pub(super) fn list(access: &mut Access<'_>, _: &Call, xml: &mut Xml) -> Result<()> {
    let page = access.list(EntityKind::Provider, "/", None, LISTED_MAX)?;
    if page.next.is_some() {
        return Err(IdentityError::LimitExceeded("the account has too many providers for one response".to_owned()));
    }
    let providers = page.entities.iter().filter(|stored| settings(stored).is_some());
    xml.list("OpenIDConnectProviderList", providers, |xml, stored| xml.text("Arn", &stored.arn()));
    Ok(())
}

fn change(access: &mut Access<'_>, call: &Call, change: impl FnOnce(&mut OidcProvider)) -> Result<()> {
    let (mut stored, mut settings) = open(access, call)?;
    change(&mut settings);
    sso::check_oidc(&settings)?;
    stored.row.entity.detail = Detail::Provider(Box::new(Provider::Oidc(settings)));
    access.save(&stored)
}

pub(super) fn add_client_id(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let id = call.parameters.required("ClientID")?.to_owned();
    change(access, call, |settings| {
        if !settings.client_ids.contains(&id) {
            settings.client_ids.push(id);
        }
    })
}

pub(super) fn remove_client_id(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let id = call.parameters.required("ClientID")?;
    change(access, call, |settings| settings.client_ids.retain(|other| other != id))
}

pub(super) fn update_thumbprints(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    change(access, call, |settings| settings.thumbprints = call.parameters.list("ThumbprintList", ""))
}
