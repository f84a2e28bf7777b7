//! The permissions that a request needs because of its version id or headers, beyond those in the table of operations.

use crate::authz::bucket_access::ObjectRef;
use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::operations::requirements::{
    BYPASS_GOVERNANCE, DELETE, GET, LIST, PUT, PUT_LEGAL_HOLD, PUT_OBJECT_ACL, PUT_OBJECT_TAGS, PUT_RETENTION,
    Requirement,
};
use crate::protocol::grants;

impl Requirement {
    pub fn action_for(&self, object: Option<ObjectRef<'_>>) -> &'static str {
        if object.is_some_and(|object| object.version.is_some()) { self.version_action } else { self.action }
    }
}

/// The headers that make a write conditional on the existing object.
const IF_MATCH: &[&str] =
    &["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size", "x-cairn-if-revision"];

/// The additional requirements that follow from a request's operation and headers.
pub fn requirements(requirement: &Requirement, request_context: &RequestContext<'_>) -> Vec<Requirement> {
    let headers = request_context.headers;
    let writes = requirement.action == PUT.action;
    let tags = request_context.new_tags.as_ref().map_or(headers.contains_key("x-amz-tagging"), |tags| !tags.is_empty());
    let conditional = IF_MATCH.iter().any(|name| headers.contains_key(*name))
        || headers.get_all(http::header::IF_NONE_MATCH).iter().any(|value| value != "*");
    let bypass = text(headers, "x-amz-bypass-governance-retention");
    let implied = [
        // The right to write includes setting the new object's ACL and tags, unless a policy denies that.
        (writes && grants::shares_in_headers(headers), Requirement { grant: requirement.grant, ..PUT_OBJECT_ACL }),
        (writes && tags, Requirement { grant: requirement.grant, ..PUT_OBJECT_TAGS }),
        (writes && headers.contains_key("x-amz-object-lock-mode"), PUT_RETENTION),
        (writes && headers.contains_key("x-amz-object-lock-legal-hold"), PUT_LEGAL_HOLD),
        // A condition needs read permission, because its result reveals something about the existing object. `If-None-Match: *`
        // is exempt: it reveals only that the object exists.
        (conditional && (writes || *requirement == DELETE), GET),
        (request_context.operation == "GetObjectAttributes", GET),
        // Listening needs list permission, because events reveal as much as a listing with the same prefix.
        (request_context.operation == "ListenBucketNotification", LIST),
        (bypass.is_some_and(|value| value.eq_ignore_ascii_case("true")), BYPASS_GOVERNANCE),
    ];
    implied.into_iter().filter_map(|(applies, requirement)| applies.then_some(requirement)).collect()
}
