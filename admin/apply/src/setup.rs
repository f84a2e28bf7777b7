//! A validated setup file, and how it is applied to a server.

use core::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use cairn_core::BucketName;

use crate::bucket::WantedBucket;
use crate::identity::{Names, Origin, TABLES, WantedIdentity};
use crate::plan::{Plan, Report, Stage};
use crate::source::{self, Node, Parsed, Problem};
use crate::transport::{Result, ServerError, Transport};

pub(crate) const FILE_BYTES_MAX: usize = 16 << 20;

/// Bounds the attempts to apply one bucket or identity, in case other clients keep changing it.
const ATTEMPTS_MAX: usize = 20;

/// A file cannot be read or is invalid. The message is one line, which begins with the file and the position.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidFile(pub(crate) String);

/// A valid file cannot be applied.
#[derive(Debug, thiserror::Error)]
#[error(
    "{subject}: {}; {}",
    .source.to_string().trim_end_matches('.'),
    if *.started { "the file may be partly applied, and can be applied again" } else { "nothing was changed" }
)]
pub struct ApplyError {
    /// Such as `bucket photos`.
    subject: String,
    /// Whether a change has been sent.
    started: bool,
    pub source: ServerError,
}

impl ApplyError {
    /// Adds to the error those of `others` that are refused for the same reason. The operator must see them all, because a remedy
    /// such as `--adopt` affects each of them.
    async fn with_others(mut self, server: &dyn Transport, others: &[Resource]) -> Self {
        let ServerError::Impossible(reason) = &self.source else { return self };
        for other in others {
            match other.plan(server).await {
                Err(ServerError::Impossible(found)) if found == *reason => {
                    self.subject = format!("{}, {other}", self.subject)
                }
                Ok(_) | Err(ServerError::Impossible(_)) => {}
                // This resource could not be checked, so the list of refused ones may be incomplete. Report this error instead.
                Err(source) => return Self { subject: other.to_string(), started: false, source },
            }
        }
        self
    }
}

/// The buckets and identities that a file asks for, with the secrets of its keys.
#[derive(Debug, Default)]
pub struct Setup {
    /// Each resource refers only to earlier resources, except in its `Stage::Final` requests.
    resources: Vec<Resource>,
}

#[derive(Debug)]
enum Resource {
    Bucket(WantedBucket),
    Identity(WantedIdentity),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(bucket) => write!(f, "bucket {}", bucket.name),
            Self::Identity(identity) => write!(f, "{} {}", identity.kind, identity.name),
        }
    }
}

impl Resource {
    async fn plan(&self, server: &dyn Transport) -> Result<Plan> {
        match self {
            Self::Bucket(bucket) => bucket.plan(server).await,
            Self::Identity(identity) => identity.plan(server).await,
        }
    }

    /// Sends the requests of one stage. A request may fail only because another client is applying the same file. So after a
    /// failure, plan again and continue; give up if the differences are still the same.
    async fn execute(&self, server: &dyn Transport, plan: &mut Plan, stage: Stage) -> Result<()> {
        let mut attempts = 0;
        'attempt: loop {
            attempts += 1;
            for (_, request) in plan.steps.iter().filter(|step| step.0 == stage) {
                let Err(error) = server.send(request).await else { continue };
                match self.plan(server).await {
                    Ok(next) if next.change != plan.change && attempts < ATTEMPTS_MAX => *plan = next,
                    _ => return Err(error.into()),
                }
                continue 'attempt;
            }
            return Ok(());
        }
    }
}

impl Setup {
    /// Reads and validates a file, and reads its secrets.
    pub fn read(path: &Path) -> Result<Self, InvalidFile> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| InvalidFile(format!("{name}: {error}")))?;
        Self::from_reader(file, &name, path.parent().unwrap_or(Path::new("")))
    }

    /// Like [`Self::read`]. The paths of secrets are relative to `directory`.
    pub fn from_reader(reader: impl Read, name: &str, directory: &Path) -> Result<Self, InvalidFile> {
        let text = io::read_to_string(reader.take(FILE_BYTES_MAX as u64 + 1));
        let text = text.map_err(|error| InvalidFile(format!("{name}: {error}")))?;
        if text.len() > FILE_BYTES_MAX {
            return Err(InvalidFile(format!("{name} is longer than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        Self::parse(&text, directory).map_err(|Problem { offset, message }| {
            let before = &text[..text.floor_char_boundary(offset)];
            let line = before.matches('\n').count() + 1;
            let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
            InvalidFile(format!("{name}:{line}:{column}: {}", message.replace(char::is_control, " ")))
        })
    }

    fn parse(text: &str, directory: &Path) -> Parsed<Self> {
        let root = source::parse(text)?;
        let tables = Node::root(&root).fields("buckets policies groups users roles")?;
        let (buckets, mut names, mut resources) = (tables.entries("buckets")?, Names::default(), Vec::new());
        names.buckets.extend(buckets.iter().map(|bucket| bucket.key.to_owned()));
        for bucket in &buckets {
            resources.push(Resource::Bucket(WantedBucket::parse(bucket, &names.buckets)?));
        }
        for (kind, table) in TABLES {
            for identity in tables.entries(table)? {
                resources.push(Resource::Identity(WantedIdentity::parse(kind, &identity, &mut names, directory)?));
            }
        }
        Ok(Self { resources })
    }

    /// Each identity may refer only to earlier ones.
    pub(crate) fn of_identities(identities: impl Iterator<Item = WantedIdentity>) -> Self {
        Self { resources: identities.map(Resource::Identity).collect() }
    }

    /// Lets an import take over existing identities that have the same names, and mark them as imported.
    pub fn adopt_identities(&mut self) {
        for resource in &mut self.resources {
            if let Resource::Identity(identity) = resource {
                identity.origin = Origin::Adopted;
            }
        }
    }

    /// Adds a bucket without settings, unless the file has it.
    pub fn add_bucket(&mut self, name: &BucketName) {
        if !self.resources.iter().any(|it| matches!(it, Resource::Bucket(bucket) if bucket.name == name.as_str())) {
            self.resources.push(Resource::Bucket(WantedBucket::named(name)));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.resources.is_empty()
    }

    /// Compares the whole file with the server and then, unless this is a dry run, makes the changes.
    pub async fn apply(&self, server: &dyn Transport, dry_run: bool) -> Result<Report, ApplyError> {
        let failed =
            |resource: &Resource, started, source| ApplyError { subject: resource.to_string(), started, source };
        let (mut report, mut plans) = (Report { dry_run, changes: Vec::new(), warnings: Vec::new() }, Vec::new());
        for (position, resource) in self.resources.iter().enumerate() {
            let plan = match resource.plan(server).await {
                Ok(plan) => plan,
                Err(error) => {
                    return Err(failed(resource, false, error)
                        .with_others(server, &self.resources[position + 1..])
                        .await);
                }
            };
            report.warnings.extend(plan.warnings.iter().map(|warning| format!("{resource}: {warning}")));
            if !plan.steps.is_empty() {
                report.changes.push(plan.change.clone());
                plans.push((resource, plan));
            }
        }
        for stage in [Stage::Main, Stage::Final].into_iter().filter(|_| !dry_run) {
            for (resource, plan) in &mut plans {
                resource.execute(server, plan, stage).await.map_err(|error| failed(resource, true, error))?;
            }
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_name_their_position() {
        let policy = r#"'{"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}}'"#;
        for (text, expected) in [
            ("[buckets.abc]\nversioning = ", "f:2:14: "),
            ("[bucket.abc]", "f:1:2: bucket: unknown key"),
            ("[buckets.A]", "f:1:10: buckets.A: "),
            ("[buckets.abc]\nversionig = true", "f:2:1: buckets.abc.versionig: unknown key"),
            ("[buckets.abc]\nquota.bytes = '5 G'", "f:2:7: buckets.abc.quota.bytes: expected a size"),
            ("[buckets.abc]\nversioning = false\nobject_lock = true", "f:3:1: buckets.abc.object_lock: Object Lock"),
            ("[buckets.abc]\nlifecycle = [{ Expiry = 1 }]", "f:2:16: buckets.abc.lifecycle.Expiry: unknown key"),
            ("[buckets.abc]\nlifecycle = [{ Expiration.Days = 0 }]", "f:2:1: buckets.abc.lifecycle: 'Days'"),
            ("[buckets.abc]\nlifecycle = [{ Filter = 'a', Expiration.Days = 1 }]", "f:2:16: buckets.abc.lifecycle.F"),
            ("[buckets.abc]\nlifecycle = [{ Prefix = ['a'], Expiration.Days = 1 }]", "f:2:16: buckets.abc.lifecycle.P"),
            (
                "[buckets.abc]\ncors = [{ AllowedOrigins = ['*'], AllowedMethods = ['X'] }]",
                "f:2:1: buckets.abc.cors: F",
            ),
            (
                "[buckets.abc]\nlogging = { TargetBucket = 'xyz', TargetPrefix = '' }",
                "f:2:1: buckets.abc.logging: bucket",
            ),
            (&format!("[buckets.abc]\npolicy = {policy}"), "f:2:1: buckets.abc.policy: invalid policy"),
            (
                &format!("[policies.CairnFullAccess]\ndocument = {policy}"),
                "f:1:11: policies.CairnFullAccess: a built-in",
            ),
            ("[users.a]\n[users.A]", "f:1:8: users.a: another user"),
            ("[users.a]\ngroups = ['g']", "f:2:11: users.a.groups: group g is not in the file"),
            ("[users.a]\naccess.abc = 'read-only'", "f:2:8: users.a.access.abc: bucket abc is not in the file"),
            ("[users.a]\nkeys.abc.secret = 'password'", "f:2:10: users.a.keys.abc.secret: unknown key"),
            ("[users.a]\nkeys.abc.secret_env = 'password'", "f:2:10: users.a.keys.abc.secret_env: this environment"),
            ("[users.a]\nkeys.abc.secret_file = '/dev/zero'", "f:2:6: users.a.keys.abc: a secret key has"),
            ("[roles.r]", "f:1:8: roles.r: a role needs"),
        ] {
            let message = Setup::from_reader(text.as_bytes(), "f", Path::new("")).unwrap_err().to_string();
            assert!(message.starts_with(expected) && !message.contains("password"), "{text}\n{message}");
        }
    }
}
