//! The AWS query APIs of IAM (2010-05-08) and STS (2011-06-15), without HTTP and signatures.
//!
//! ```text
//! Parameters -> Call::new (finds the action) -> QueryApi::call -> handler over an Access -> all parameters read? -> commit -> XML
//! ```
//! A parameter that the handler did not read fails the call before anything is committed. A restriction that Cairn does not
//! implement, such as `PermissionsBoundary`, is therefore never ignored. `docs/s3-compatibility.md` lists the actions.

mod actions;
mod entities;
mod error;
mod keys;
mod paging;
mod parameters;
mod policies;
mod providers;
mod sessions;
mod xml;

use std::sync::Arc;

use cairn_iam::PrincipalKind;
use cairn_state_machine::rows::identity::EntityKind;

use self::actions::Handler;
pub use self::actions::iam_actions;
pub use self::error::QueryError;
pub use self::parameters::Parameters;
use self::xml::Xml;
use crate::sso::Sso;
use crate::{Caller, Directory};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Iam,
    Sts,
}

impl Service {
    pub const ALL: [Self; 2] = [Self::Iam, Self::Sts];

    /// Its name in actions and in the scope of a signature.
    pub fn name(self) -> &'static str {
        ["iam", "sts"][self as usize]
    }

    fn version(self) -> &'static str {
        ["2010-05-08", "2011-06-15"][self as usize]
    }

    fn namespace(self) -> String {
        format!("https://{}.amazonaws.com/doc/{}/", self.name(), self.version())
    }
}

/// A request for a known action.
#[derive(Debug)]
pub struct Call {
    pub service: Service,
    /// With its service, as in a policy: `iam:CreateUser`.
    pub action: String,
    /// The kind of entity that the action is about.
    kind: EntityKind,
    handler: Handler,
    parameters: Parameters,
}

impl Call {
    /// `signed_for` is the service that the request's signature names, if it has one.
    pub fn new(parameters: Parameters, signed_for: Option<Service>) -> Result<Self, QueryError> {
        let missing = || QueryError::new(400, "MissingAction", "the parameter Action is required");
        let (name, version) = (parameters.get("Action").ok_or_else(missing)?, parameters.get("Version"));
        let found = actions::find(name).filter(|(service, ..)| {
            signed_for.is_none_or(|signed| signed == *service) && version.is_none_or(|it| it == service.version())
        });
        let Some((service, kind, handler)) = found else {
            let message = format!("the action {name:.64} is not supported for this service and version");
            return Err(QueryError::new(400, "InvalidAction", message));
        };
        Ok(Self { service, action: format!("{}:{name}", service.name()), kind, handler, parameters })
    }

    /// Whether it only reads identities.
    pub fn is_iam_read(&self) -> bool {
        self.action.starts_with("iam:Get") || self.action.starts_with("iam:List")
    }
}

#[derive(Debug)]
pub struct QueryApi {
    directory: Arc<Directory>,
    sso: Sso,
}

impl QueryApi {
    pub fn new(directory: Arc<Directory>, sso: Sso) -> Self {
        Self { directory, sso }
    }

    pub fn sso(&self) -> &Sso {
        &self.sso
    }

    /// Returns the response document.
    pub async fn call(&self, caller: &Caller, call: &Call, request_id: &str) -> Result<String, QueryError> {
        let result = match call.handler {
            Handler::WebIdentity => sessions::web_identity(&self.sso, caller, &call.parameters).await?,
            Handler::LdapIdentity => sessions::ldap_identity(&self.sso, caller, &call.parameters).await?,
            Handler::Signed(_) if caller.principal.kind() == PrincipalKind::Anonymous => {
                return Err(QueryError::new(403, "MissingAuthenticationToken", "the request must be signed"));
            }
            Handler::Signed(handler) => {
                let running = self.directory.run(caller, |access| {
                    let mut result = Xml::default();
                    handler(access, call, &mut result)?;
                    call.parameters.require_all_read().map(|()| result)
                });
                running.await?
            }
        };
        let name = &call.action[call.service.name().len() + 1..];
        Ok(Xml::document(&format!("{name}Response"), &call.service.namespace(), |xml| {
            xml.element(&format!("{name}Result"), |xml| xml.append(&result));
            xml.element("ResponseMetadata", |xml| xml.text("RequestId", request_id));
        }))
    }
}
