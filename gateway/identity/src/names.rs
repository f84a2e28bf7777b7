//! Validation of names, paths, descriptions and tags, with the limits of AWS.

use cairn_iam::secrets::SECRET_BYTES_MAX;
use cairn_state_machine::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityKind, NAME_BYTES_MAX};

use crate::error::{IdentityError, Result, invalid};

const PATH_BYTES_MAX: usize = 512;
const DESCRIPTION_BYTES_MAX: usize = 1000;
const TAGS_MAX: usize = 50;
const TAG_KEY_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;

pub fn name(what: &str, name: &str, length_max: usize) -> Result<()> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    if (1..=length_max).contains(&name.len()) && name.bytes().all(allowed) {
        return Ok(());
    }
    Err(invalid(format!("invalid {what} name: use 1 to {length_max} letters, digits and _+=,.@-")))
}

pub fn entity_name(kind: EntityKind, text: &str) -> Result<()> {
    match kind {
        EntityKind::Account if text.parse::<EntityId>().is_ok() => Err(invalid("an account name cannot be 12 digits")),
        EntityKind::Account | EntityKind::User | EntityKind::Role => name(&kind.to_string(), text, 64),
        EntityKind::Group | EntityKind::Policy => name(&kind.to_string(), text, 128),
        EntityKind::Provider if (1..=NAME_BYTES_MAX).contains(&text.len()) && is_printable(text) => Ok(()),
        EntityKind::Provider => {
            Err(invalid(format!("invalid provider name: use 1 to {NAME_BYTES_MAX} printable characters")))
        }
    }
}

fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(crate) fn entity(entity: &Entity) -> Result<()> {
    entity_name(entity.kind(), &entity.name)?;
    let path = &entity.path;
    if !(path.starts_with('/') && path.ends_with('/') && path.len() <= PATH_BYTES_MAX && is_printable(path)) {
        return Err(invalid(format!(
            "a path must begin and end with /, and have at most {PATH_BYTES_MAX} printable characters"
        )));
    }
    let description = match &entity.detail {
        Detail::Role(role) => role.description.as_str(),
        Detail::Policy(policy) => &policy.description,
        _ => "",
    };
    self::description(description)?;
    tags(&entity.tags)
}

pub fn description(description: &str) -> Result<()> {
    if description.len() > DESCRIPTION_BYTES_MAX
        || description.contains(|it: char| it.is_control() && !"\t\n\r".contains(it))
    {
        return Err(invalid(format!(
            "a description has at most {DESCRIPTION_BYTES_MAX} bytes and no control characters"
        )));
    }
    Ok(())
}

/// Validates an access key that the caller has chosen. SigV4 separates its fields with `/` and `,`, and `ASIA` marks temporary keys.
pub fn access_key(id: &str) -> Result<()> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=.@-".contains(&byte);
    if (3..=ACCESS_KEY_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(allowed) && !id.starts_with("ASIA") {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid access key: use 3 to {ACCESS_KEY_ID_BYTES_MAX} letters, digits and _+=.@-, and do not begin with ASIA"
    )))
}

/// Validates a secret key that the caller has chosen. The error does not contain it.
pub fn secret_key(secret: &str) -> Result<()> {
    if (8..=SECRET_BYTES_MAX).contains(&secret.len()) && !secret.contains(char::is_control) {
        return Ok(());
    }
    Err(invalid(format!("a secret key has 8 to {SECRET_BYTES_MAX} bytes and no control characters")))
}

/// Validates tags whose keys must be unique, ignoring case.
pub(crate) fn tags(tags: &[(String, String)]) -> Result<()> {
    if tags.len() > TAGS_MAX {
        return Err(IdentityError::LimitExceeded(format!("the limit of {TAGS_MAX} tags is reached")));
    }
    for (at, (key, value)) in tags.iter().enumerate() {
        tag(key, value)?;
        if tags[..at].iter().any(|(other, _)| other.eq_ignore_ascii_case(key)) {
            return Err(invalid(format!("the tag key {key} occurs twice")));
        }
    }
    Ok(())
}

pub(crate) fn tag(key: &str, value: &str) -> Result<()> {
    let fits = |text: &str, max| {
        text.chars().count() <= max && text.chars().all(|it| it.is_alphanumeric() || " _.:/=+-@".contains(it))
    };
    let reserved = key.get(..4).is_some_and(|prefix| prefix.eq_ignore_ascii_case("aws:"));
    if key.is_empty() || reserved || !fits(key, TAG_KEY_CHARS_MAX) || !fits(value, TAG_VALUE_CHARS_MAX) {
        return Err(invalid(format!(
            "invalid tag: a key has 1 to {TAG_KEY_CHARS_MAX} and a value up to {TAG_VALUE_CHARS_MAX} letters, digits, spaces and \
             _.:/=+-@, and a key does not begin with aws:"
        )));
    }
    Ok(())
}
