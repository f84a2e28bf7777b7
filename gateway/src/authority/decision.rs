//! The authorization decision, and the only way from a name in a request to a bucket or an object.
//!
//! A [`Decision`] holds the view in which the request was authorized and the ids that its names resolved to. Reads use that same
//! view. Writes carry its [`Guard`], so the state machine refuses them if an input of the decision has changed.

use cairn_core::{BucketId, ClusterId, ObjectKey};
use cairn_metadata::{View, query};
use cairn_state_machine::Row;
use cairn_state_machine::operation::{Guard, ObjectGuard, VersionChoice};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use s3s::dto::CopySource;
use s3s::s3_error;

use super::demands::{self, Demand, Need};
use super::facts::Facts;
use super::situation::{Situation, Wanted, owner_of};
use super::{Identity, cluster_owner};
use crate::fault::Fault;
use crate::object::lookup::{self, Found};
use crate::sent::text;
use crate::{names, query_string};

/// A bucket that a request names, with the object, version and upload that it names in that bucket.
#[derive(Debug, Clone)]
pub struct Target {
    /// The bucket's id.
    pub bucket: BucketId,
    /// The bucket's row.
    pub row: BucketRow,
    key: Option<String>,
    version: Option<String>,
    upload: Option<String>,
}

impl Target {
    fn resolve(view: &View, bucket: &str) -> Result<Self, Fault> {
        let name = names::bucket(bucket).map_err(|_| Fault::NoSuchBucket)?;
        let (bucket, row) = query::bucket_by_name(view, &name)?.ok_or(Fault::NoSuchBucket)?;
        Ok(Self { bucket, row, key: None, version: None, upload: None })
    }

    fn wanted(&self) -> Option<Wanted<'_>> {
        let (version, upload) = (self.version.as_deref(), self.upload.as_deref());
        self.key.as_deref().map(|key| Wanted { key, version, upload })
    }

    /// The object's key.
    pub fn key(&self) -> Result<ObjectKey, Fault> {
        Ok(names::key(self.key.clone().unwrap_or_default())?)
    }

    /// The version id as the client sent it.
    pub fn version_id(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// The version that the request selects.
    pub fn version(&self) -> Result<VersionChoice, Fault> {
        Ok(names::version(self.version_id())?)
    }

    /// The upload id as the client sent it.
    pub fn upload_id(&self) -> &str {
        self.upload.as_deref().unwrap_or_default()
    }
}

/// Proof that a request is allowed in one view of the metadata. It must not be held while waiting for a client, because an open
/// view delays garbage collection.
#[derive(Debug, Clone)]
pub struct Decision {
    cluster: ClusterId,
    identity: Identity,
    view: View,
    target: Target,
    source: Option<Target>,
    inputs: ObjectInputs,
}

/// Which attributes of the target object a decision depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectInputs {
    None,
    Acl,
    AclAndTags,
}

fn denied() -> Fault {
    s3_error!(AccessDenied).into()
}

fn require(allowed: bool) -> Result<(), Fault> {
    if allowed { Ok(()) } else { Err(denied()) }
}

impl Decision {
    /// Authorizes a request for a bucket or an object.
    pub(crate) fn make(
        cluster: ClusterId,
        view: View,
        (bucket, key): (&str, Option<&str>),
        facts: &Facts<'_>,
    ) -> Result<Self, Fault> {
        let pairs = query_string::pairs(facts.uri.query().unwrap_or_default())?;
        let parameter = |name| pairs.iter().find(|pair| pair.name == name).map(|pair| pair.value.to_string());
        let (version, upload) = (parameter("versionId"), parameter("uploadId"));
        let target = Target { key: key.map(str::to_owned), version, upload, ..Target::resolve(&view, bucket)? };
        let identity = facts.identity.clone();
        let mut decision = Self { cluster, identity, view, target, source: None, inputs: ObjectInputs::None };
        decision.check_owner(&decision.target, text(facts.headers, "x-amz-expected-bucket-owner"))?;
        let demand = demands::of(facts.operation).ok_or_else(denied)?;
        let mut facts = facts.clone();
        // The destination is checked even if the source is missing, so that an unauthorized client always gets 403.
        let source = decision.authorize_source(&mut facts);
        decision.inputs = decision.authorize_target(&demand, &facts)?;
        decision.source = source?;
        Ok(decision)
    }

    fn check_owner(&self, target: &Target, expected: Option<&str>) -> Result<(), Fault> {
        require(expected.is_none_or(|expected| expected == owner_of(&target.row, &self.cluster_owner())))
    }

    fn authorize_target(&self, demand: &Demand, facts: &Facts<'_>) -> Result<ObjectInputs, Fault> {
        if self.identity.is_root() {
            // PutObjectAcl keeps the owner that it finds in the object's ACL.
            return Ok(if matches!(demand.need, Need::Object(_)) { ObjectInputs::Acl } else { ObjectInputs::None });
        }
        let situation = self.situation()?;
        if facts.operation == "DeleteObjects" {
            // The keys are in the body and are authorized one by one. The body is read only if some key could be deleted.
            let actions = [demand.action, demand.of_version];
            let possible = actions.iter().any(|action| situation.may_allow(&self.identity, action));
            require(possible || situation.allows(demand, None, facts)?)?;
            return Ok(ObjectInputs::None);
        }
        let mut inputs = ObjectInputs::None;
        for demand in [*demand].iter().chain(&demands::implied(demand, facts)) {
            require(situation.allows(demand, self.target.wanted(), facts)?)?;
            inputs = inputs.max(situation.object_inputs(demand));
        }
        Ok(inputs)
    }

    /// Authorizes reading the source of a copy. If the copy takes over the source's tags, they become the request's tags.
    fn authorize_source(&self, facts: &mut Facts<'_>) -> Result<Option<Target>, Fault> {
        if !matches!(facts.operation, "CopyObject" | "UploadPartCopy") {
            return Ok(None);
        }
        let source = match CopySource::parse(text(facts.headers, "x-amz-copy-source").unwrap_or_default()) {
            Ok(CopySource::Bucket { bucket, key, version_id }) => Target {
                key: Some(key.into()),
                version: version_id.map(Into::into),
                ..Target::resolve(&self.view, &bucket)?
            },
            Ok(_) => return Err(s3_error!(NotImplemented, "Access points are not implemented.").into()),
            Err(_) => {
                return Err(s3_error!(InvalidArgument, "Copy Source must mention the source bucket and key.").into());
            }
        };
        self.check_owner(&source, text(facts.headers, "x-amz-source-expected-bucket-owner"))?;
        if self.identity.is_root() {
            return Ok(Some(source));
        }
        let situation = self.situation_of(&source)?;
        require(situation.allows(&demands::GET, source.wanted(), facts)?)?;
        if facts.operation == "CopyObject" && text(facts.headers, "x-amz-tagging-directive") != Some("REPLACE") {
            let object = source.wanted().map(|wanted| situation.object(wanted)).transpose()?.flatten();
            let tags = object.and_then(|attributes| attributes.tags).unwrap_or_default();
            require(tags.is_empty() || situation.allows(&demands::GET_OBJECT_TAGS, source.wanted(), facts)?)?;
            facts.copied_tags = Some(tags);
        }
        Ok(Some(source))
    }

    /// Authorizes one key of a DeleteObjects request. Returns the guard for its deletion, or `None` if it is denied.
    pub fn authorize_key(
        &self,
        situation: &Situation,
        demands: &[Demand],
        wanted: Wanted<'_>,
        facts: &Facts<'_>,
    ) -> Result<Option<Guard>, Fault> {
        let mut inputs = ObjectInputs::None;
        for demand in demands.iter().filter(|_| !self.identity.is_root()) {
            if !situation.allows(demand, Some(wanted), facts)? {
                return Ok(None);
            }
            inputs = inputs.max(situation.object_inputs(demand));
        }
        self.guard_of(Some(wanted), inputs).map(Some)
    }

    /// The precondition for the writes that this decision allows.
    pub fn guard(&self) -> Result<Guard, Fault> {
        self.guard_of(self.target.wanted(), self.inputs)
    }

    fn guard_of(&self, wanted: Option<Wanted<'_>>, inputs: ObjectInputs) -> Result<Guard, Fault> {
        let object = match wanted.filter(|_| inputs != ObjectInputs::None) {
            Some(wanted) => {
                let (key, version) = (names::key(wanted.key.to_owned())?, names::version(wanted.version)?);
                let row = query::version(&self.view, self.bucket(), &key, version)?;
                Some(Box::new(ObjectGuard::new(key, version, inputs == ObjectInputs::AclAndTags, row.as_ref())))
            }
            None => None,
        };
        let access_key = self.identity.access_key().map(str::to_owned);
        Ok(Guard { decided_at: self.view.index(), access_key, bucket: Some(self.bucket()), object })
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The user id of root.
    pub fn cluster_owner(&self) -> String {
        cluster_owner(self.cluster)
    }

    /// The caller.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The view in which the request was authorized.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// What the request's path and query name.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The target bucket.
    pub fn bucket(&self) -> BucketId {
        self.target.bucket
    }

    /// One of the target bucket's configurations.
    pub fn config(&self, kind: ConfigKind) -> Result<Option<BucketConfig>, Fault> {
        Ok(BucketConfigRow::get(&self.view, &(self.bucket(), kind))?.map(|row| row.config))
    }

    /// The target bucket's access configuration.
    pub fn situation(&self) -> Result<Situation, Fault> {
        self.situation_of(&self.target)
    }

    fn situation_of(&self, target: &Target) -> Result<Situation, Fault> {
        Situation::read(self.view.clone(), target.bucket, &target.row, &self.cluster_owner())
    }

    /// The version of the target object that was authorized.
    pub fn object(&self) -> Result<Found, Fault> {
        lookup::find(&self.view, &self.target)
    }

    /// The version of a copy's source that was authorized.
    pub fn source(&self) -> Result<Found, Fault> {
        lookup::find(&self.view, self.source.as_ref().ok_or_else(denied)?)
    }
}
