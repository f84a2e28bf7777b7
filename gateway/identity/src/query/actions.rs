//! The table of actions.

use cairn_state_machine::rows::identity::EntityKind::{self, Account, Group, Policy, Provider, Role, User};

use super::xml::Xml;
use super::{Call, Service, entities, keys, policies, providers, sessions};
use crate::{Access, Result};

/// Reads the parameters of a call, executes it, and writes the content of its result.
type Function = fn(&mut Access<'_>, &Call, &mut Xml) -> Result<()>;

#[derive(Clone, Copy)]
pub(super) enum Handler {
    Signed(Function),
    /// This action and the next need no signature, because an identity provider authenticates the caller.
    WebIdentity,
    LdapIdentity,
}

cairn_core::opaque_debug!(Handler);

const POLICY_HOLDERS: &[EntityKind] = &[User, Group, Role];
const TAGGED: &[EntityKind] = &[User, Role, Policy, Provider];

/// The IAM actions. A `*` in a name is replaced by the [`noun`] of each listed kind: `Create*` includes `CreateUser`.
const IAM: &[(&str, &[EntityKind], Function)] = &[
    ("Create*", &[User, Group, Role, Policy], entities::create),
    ("Delete*", &[User, Group, Role, Policy, Provider], entities::delete),
    ("List*s", POLICY_HOLDERS, entities::list),
    ("Get*", &[User, Role], entities::get),
    ("Update*", &[User, Group], entities::rename),
    ("Tag*", TAGGED, entities::tag),
    ("Untag*", TAGGED, entities::untag),
    ("List*Tags", TAGGED, entities::list_tags),
    ("GetGroup", &[Group], entities::get_group),
    ("AddUserToGroup", &[Group], |access, call, _| entities::set_membership(access, call, true)),
    ("RemoveUserFromGroup", &[Group], |access, call, _| entities::set_membership(access, call, false)),
    ("ListGroupsForUser", &[User], entities::list_groups_for_user),
    ("UpdateRole", &[Role], entities::update_role),
    ("UpdateRoleDescription", &[Role], entities::update_role_description),
    ("UpdateAssumeRolePolicy", &[Role], entities::update_trust_policy),
    ("GetAccountSummary", &[Account], entities::account_summary),
    ("CreateAccessKey", &[User], keys::create),
    ("ListAccessKeys", &[User], keys::list),
    ("UpdateAccessKey", &[User], keys::update),
    ("DeleteAccessKey", &[User], keys::delete),
    ("GetAccessKeyLastUsed", &[User], keys::last_used),
    ("Put*Policy", POLICY_HOLDERS, policies::put_inline),
    ("Get*Policy", POLICY_HOLDERS, policies::get_inline),
    ("Delete*Policy", POLICY_HOLDERS, policies::delete_inline),
    ("List*Policies", POLICY_HOLDERS, policies::list_inline),
    ("Attach*Policy", POLICY_HOLDERS, |access, call, _| policies::set_attachment(access, call, true)),
    ("Detach*Policy", POLICY_HOLDERS, |access, call, _| policies::set_attachment(access, call, false)),
    ("ListAttached*Policies", POLICY_HOLDERS, policies::list_attached),
    ("GetPolicy", &[Policy], policies::get),
    ("ListPolicies", &[Policy], policies::list),
    ("ListEntitiesForPolicy", &[Policy], policies::list_holders),
    ("CreatePolicyVersion", &[Policy], policies::create_version),
    ("GetPolicyVersion", &[Policy], policies::get_version),
    ("ListPolicyVersions", &[Policy], policies::list_versions),
    ("SetDefaultPolicyVersion", &[Policy], policies::set_default_version),
    ("DeletePolicyVersion", &[Policy], policies::delete_version),
    ("Create*", &[Provider], providers::create),
    ("Get*", &[Provider], providers::get),
    ("List*s", &[Provider], providers::list),
    ("AddClientIDTo*", &[Provider], providers::add_client_id),
    ("RemoveClientIDFrom*", &[Provider], providers::remove_client_id),
    ("Update*Thumbprint", &[Provider], providers::update_thumbprints),
    // Cairn does not have the features below, but Terraform queries them before it deletes a user or a role.
    ("ListAccountAliases", &[Account], |access, call, xml| entities::none(access, call, xml, "AccountAliases")),
    ("ListVirtualMFADevices", &[Account], |access, call, xml| entities::none(access, call, xml, "VirtualMFADevices")),
    ("ListInstanceProfilesForRole", &[Role], |access, call, xml| entities::none(access, call, xml, "InstanceProfiles")),
    ("ListSSHPublicKeys", &[User], |access, call, xml| entities::none(access, call, xml, "SSHPublicKeys")),
    ("ListMFADevices", &[User], |access, call, xml| entities::none(access, call, xml, "MFADevices")),
    ("ListSigningCertificates", &[User], |access, call, xml| entities::none(access, call, xml, "Certificates")),
    ("ListServiceSpecificCredentials", &[User], |access, call, xml| {
        entities::none(access, call, xml, "ServiceSpecificCredentials")
    }),
    ("GetLoginProfile", &[User], entities::no_login_profile),
    ("DeleteLoginProfile", &[User], entities::no_login_profile),
];

/// The word for a kind of entity in the names of actions, parameters and elements.
pub(super) fn noun(kind: EntityKind) -> &'static str {
    ["Account", "User", "Group", "Role", "Policy", "OpenIDConnectProvider"][kind as usize]
}

/// The names of all IAM actions.
pub fn iam_actions() -> impl Iterator<Item = String> {
    IAM.iter().flat_map(|(pattern, kinds, _)| kinds.iter().map(|kind| pattern.replace('*', noun(*kind))))
}

pub(super) fn find(name: &str) -> Option<(Service, EntityKind, Handler)> {
    let handler = match name {
        "GetCallerIdentity" => Handler::Signed(sessions::caller_identity),
        "GetSessionToken" => Handler::Signed(sessions::session_token),
        "AssumeRole" => Handler::Signed(sessions::assume_role),
        "AssumeRoleWithWebIdentity" => Handler::WebIdentity,
        "AssumeRoleWithLDAPIdentity" => Handler::LdapIdentity,
        _ => {
            return IAM.iter().find_map(|(pattern, kinds, function)| {
                let kind = kinds.iter().find(|kind| pattern.replace('*', noun(**kind)) == name)?;
                Some((Service::Iam, *kind, Handler::Signed(*function)))
            });
        }
    };
    Some((Service::Sts, Role, handler))
}
