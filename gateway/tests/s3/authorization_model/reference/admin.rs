//! The reference for the admin API, from docs/reference/admin-api.md and the permissions in docs/how-to/history.md.

use super::super::world::{AdminCall, KEYS, Place, Request, Statement, Who, World};
use super::Truth::{self, Maybe, No, Yes};
use super::{Findings, Need, any, covers, matches};

const READS: &str = "s3:GetObject s3:GetObjectVersion s3:GetObjectTagging s3:GetObjectVersionTagging";
const WRITES: &str = "s3:PutObject s3:DeleteObject s3:PutObjectTagging s3:DeleteObjectTagging s3:PutObjectAcl";

impl World {
    /// Whether the caller is allowed a cluster-wide action.
    pub(super) fn allows_cluster(&self, request: &Request, action: &str) -> Truth {
        let request = &Request { operation: "AdminCluster", account: 0, ..request.clone() };
        self.allows_by_identity(&Need::new(action, request, &request.place), "*")
            & (self.credentials[request.caller].who.account() == Some(0))
    }

    fn allows_by_identity(&self, need: &Need<'_>, resource: &str) -> Truth {
        let Findings { denied, identity, session, .. } = self.examine(need, resource, &[]);
        !denied & identity & session
    }

    pub(super) fn allows_history(&self, request: &Request, call: &AdminCall) -> Truth {
        let place = &request.place;
        let need = |action| Need::new(action, request, place);
        let listing = |action| Need { prefix: request.prefix, ..need(action) };
        let on_key = |actions, key| self.could_deny(request, actions, &Place { key, ..place.clone() });
        let whole = Place { bucket: place.bucket, ..Place::default() }.arn();
        let hides_past = self.examine(&need("cairn:ReadHistory"), &whole, &[]).denied
            | (Maybe & self.has_deny_of(request, "cairn:ReadHistory"));
        let further = match (call.method, call.path) {
            ("POST", "history/rewind") => {
                !hides_past & !any([READS, WRITES], |actions| on_key(actions, request.prefix))
            }
            ("POST", "history/restore") => {
                self.permits(&need("cairn:ReadHistory"))
                    & self.permits(&listing("s3:ListBucket"))
                    & !self.denies(&listing("s3:ListBucketVersions"))
                    & !hides_past
                    & !any([READS, WRITES], |actions| on_key(actions, request.prefix))
            }
            ("POST", "history/fork") => {
                let fork = Place { bucket: 1 - place.bucket, ..Place::default() }.arn();
                let writing = |key| self.examine(&need("s3:PutObject"), &format!("{fork}/{key}"), &[]).denied;
                self.allows_by_identity(&need("s3:CreateBucket"), &fork)
                    & !hides_past
                    & !on_key("s3:ListBucket s3:ListBucketVersions", None)
                    & !any(KEYS, |key| on_key(READS, Some(key)) | writing(key))
                    & !(Maybe & self.has_deny_of(request, "s3:PutObject"))
            }
            _ if request.prefix.is_some() => {
                self.permits(&listing("s3:ListBucket")) & !self.denies(&listing("s3:ListBucketVersions"))
            }
            _ => Yes,
        };
        self.permits(&need(&call.action)) & further
    }

    /// Whether a `Deny` statement blocks a job that needs `actions`: `Yes` if one applies to `sample`, an object that the job
    /// would access, and `Maybe` if one only names such an action.
    fn could_deny(&self, request: &Request, actions: &str, sample: &Place) -> Truth {
        any(actions.split(' '), |action| {
            let need = Need { object: self.object(sample), ..Need::new(action, request, sample) };
            self.denies(&need) | (Maybe & self.has_deny_of(request, action))
        })
    }

    fn has_deny_of(&self, request: &Request, action: &str) -> Truth {
        let caller = &self.credentials[request.caller];
        if caller.who == Who::Root(0) && caller.token.is_none() {
            return No;
        }
        let mut policies = self.identity_policies(caller.who);
        policies.extend(caller.policies.iter().map(|it| &it.0));
        policies.push(&self.buckets[request.place.bucket].policy);
        let names_action = |statement: &Statement| {
            covers(&statement.actions, |it| matches(&it.to_lowercase(), &action.to_lowercase(), true, &|_| None))
        };
        any(policies.iter().flat_map(|policy| policy.iter()).filter(|it| !it.allow), names_action)
    }
}
