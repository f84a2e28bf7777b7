//! Tests a provider before it is saved, with the connections that a login would make.

use core::fmt::Display;

use cairn_state_machine::rows::identity::provider::Provider;

use super::{key_cache, ldap};
use crate::Directory;

/// A failure reason is truncated to this length, because it can quote text of any length from the provider.
const REASON_CHARS_MAX: usize = 500;

/// Why a provider does not work. Only an administrator may see it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ProviderFailure(String);

impl ProviderFailure {
    fn new(reason: impl Display) -> Self {
        Self(reason.to_string().chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect())
    }
}

impl Directory {
    /// Connects to the provider as a login would. This can reach any address, so call it only for a provider of the default
    /// account, and for a user with `cairn:ManageSso`.
    pub async fn test_provider(&self, provider: &Provider) -> Result<(), ProviderFailure> {
        match provider {
            Provider::Oidc(settings) if settings.key_set.is_some() => Ok(()),
            Provider::Oidc(settings) => {
                let token = settings.encrypted_bearer_token.as_ref();
                let token = token.map(|token| self.providers.decrypt(&settings.issuer, token));
                let token = token.transpose().map_err(ProviderFailure::new)?;
                Box::pin(key_cache::test(settings, token)).await.map_err(ProviderFailure::new)
            }
            Provider::Ldap(settings) => {
                let password = self.providers.decrypt(&settings.url, &settings.encrypted_bind_password);
                let password = password.map_err(ProviderFailure::new)?;
                Box::pin(ldap::test(settings, &password)).await.map_err(ProviderFailure::new)
            }
        }
    }
}
