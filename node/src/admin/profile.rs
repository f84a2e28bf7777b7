//! `cairn profile`: what storage classes ask for, and which bucket has which.
//!
//! ```text
//! GET  /.cairn/v1/profiles                                    -> profiles, buckets that have one, what the drives would fit
//! GET  /.cairn/v1/profiles/plan?bucket=..&class=..            -> what it would take to write a bucket anew
//! POST /.cairn/v1/profiles?class=..&geometry=..&lowers=1      -> a profile is added, or asks for something else
//! POST /.cairn/v1/profiles/bucket?bucket=..&class=..&lowers=1 -> a bucket gets a profile; what it holds is re-encoded
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::{BucketName, Geometry};
use cairn_metadata::{ProposeError, View, query};
use cairn_repair::census::drive_states;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, BucketProfile, ConfigKind};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Operation, Outcome, Refusal, Row, RowError, RowSource};
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::admin::{self, Admin};

/// Where profiles are asked for.
pub const PROFILES_PATH: &str = "/.cairn/v1/profiles";

/// Where a plan is.
pub const PLAN_PATH: &str = "/.cairn/v1/profiles/plan";

/// Where a bucket gets one.
pub const BUCKET_PATH: &str = "/.cairn/v1/profiles/bucket";

/// The most buckets that are told.
const BUCKETS_MAX: usize = 1000;

/// How much a re-encoding writes in a second where drives have nothing better to do, parity included: a guess on the careful side,
/// for the time that a plan says. It rests as long as it works.
const BYTES_PER_SECOND: u64 = 64 << 20;

/// What storage classes ask for, and who has which.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Profiles {
    /// All profiles.
    pub profiles: Vec<Profile>,
    /// Buckets whose objects get another one than STANDARD when nobody names a class.
    pub buckets: Vec<OfBucket>,
    /// What STANDARD would be for as many drives as there are, where that is not what it is.
    pub proposed: Option<String>,
}

/// A profile.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Profile {
    /// The storage class that clients name.
    pub class: String,
    /// k+m.
    pub geometry: String,
    /// How many drives may be lost.
    pub survives: usize,
    /// What a byte takes on the drives.
    pub overhead: f64,
}

/// The profile of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfBucket {
    /// Its name.
    pub bucket: String,
    /// The storage class.
    pub class: String,
    /// Whether everything that it held before has it, too.
    pub recoded: bool,
}

/// What it would take to write a bucket anew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The bucket.
    pub bucket: String,
    /// The storage class.
    pub class: String,
    /// What it asks for.
    pub geometry: String,
    /// What the bucket's objects got until now.
    pub now: String,
    /// The most bytes that are read: those of all versions.
    pub bytes: u64,
    /// What these take on the drives when they are written anew. The old ones are given back some ten minutes later.
    pub written_bytes: u64,
    /// What all drives have free.
    pub free_bytes: u64,
    /// How many drives may be lost then; until an object is written anew, it survives what it does now.
    pub survives: usize,
    /// Whether that is less than STANDARD promises.
    pub lowers: bool,
    /// About how long it takes where nobody else works.
    pub seconds: u64,
    /// Why it cannot be done, if it cannot.
    pub refused: Option<String>,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("{0}")]
    Wrong(String),
    #[error("refused: {0}")]
    Refused(Refusal),
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl Fault {
    fn status(&self) -> StatusCode {
        match self {
            Self::Wrong(_) => StatusCode::BAD_REQUEST,
            Self::Refused(_) => StatusCode::CONFLICT,
            Self::Rows(_) | Self::Propose(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Answers.
pub async fn answer(admin: &Admin, method: &Method, path: &str, asked: &str) -> (StatusCode, Bytes) {
    let asked: BTreeMap<String, String> = form_urlencoded::parse(asked.as_bytes()).into_owned().collect();
    let view = match admin.client.read().await {
        Ok(view) => view,
        Err(error) => return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let told = match (method, path) {
        (&Method::GET, "profiles") => profiles(&view).map(|told| admin::json(StatusCode::OK, &told)),
        (&Method::GET, "profiles/plan") => plan(admin, &view, &asked).map(|told| admin::json(StatusCode::OK, &told)),
        (&Method::POST, "profiles") => put(admin, &view, &asked).await.map(|told| admin::json(StatusCode::OK, &told)),
        (&Method::POST, "profiles/bucket") => {
            apply(admin, &view, &asked).await.map(|told| admin::json(StatusCode::OK, &told))
        }
        _ => Err(Fault::Wrong(format!("nothing answers {method} {path}"))),
    };
    told.unwrap_or_else(|fault| admin::refusal(fault.status(), fault.to_string()))
}

fn told(row: &ProfileRow) -> Profile {
    let geometry = row.geometry;
    Profile {
        class: row.class.clone(),
        geometry: geometry.to_string(),
        survives: geometry.m(),
        overhead: geometry.positions() as f64 / geometry.k() as f64,
    }
}

fn profiles(rows: &impl RowSource) -> Result<Profiles, Fault> {
    let all = query::profiles(rows)?;
    let mut buckets = Vec::new();
    BucketConfigRow::scan(rows, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Profile(chosen) = row.config {
            buckets.push((bucket, chosen));
        }
        if buckets.len() < BUCKETS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let class = |id: ProfileId| {
        all.iter().find(|(known, _)| *known == id).map_or_else(String::new, |(_, row)| row.class.clone())
    };
    let mut of_buckets = Vec::new();
    for (id, BucketProfile { profile, recoded, .. }) in buckets {
        let bucket = BucketRow::get(rows, &id)?.map_or_else(|| id.to_string(), |row| row.name.to_string());
        of_buckets.push(OfBucket { bucket, class: class(profile), recoded });
    }
    let drives = drive_states(rows)?.values().filter(|row| row.state == DriveState::Active).count();
    let fits = Geometry::standard_for(drives);
    let standard = all.iter().find(|(id, _)| *id == ProfileId::STANDARD).map(|(_, row)| row.geometry);
    let proposed = (standard != Some(fits)).then(|| fits.to_string());
    Ok(Profiles { profiles: all.iter().map(|(_, row)| told(row)).collect(), buckets: of_buckets, proposed })
}

fn of<'a>(asked: &'a BTreeMap<String, String>, name: &str) -> Result<&'a str, Fault> {
    let found = asked.get(name).map(String::as_str).filter(|value| !value.is_empty());
    found.ok_or_else(|| Fault::Wrong(format!("{name} is not said")))
}

fn by_class(rows: &impl RowSource, class: &str) -> Result<(ProfileId, ProfileRow), Fault> {
    let found = query::profiles(rows)?.into_iter().find(|(_, row)| row.class == class);
    found.ok_or_else(|| Fault::Wrong(format!("there is no storage class {class}: see `cairn profile ls`")))
}

async fn put(admin: &Admin, view: &View, asked: &BTreeMap<String, String>) -> Result<Profiles, Fault> {
    let class = of(asked, "class")?.to_owned();
    let geometry: Geometry =
        of(asked, "geometry")?.parse().map_err(|_| Fault::Wrong("geometry: such as 4+2".into()))?;
    let all = query::profiles(view)?;
    let known = all.iter().find(|(_, row)| row.class == class);
    // Numbers are never used again, and profiles never go.
    let next = all.last().map_or(0, |(id, _)| id.0 + 1);
    let (id, from) = known.map_or((ProfileId(next), None), |(id, row)| (*id, Some(row.geometry)));
    let drives = drive_states(view)?.values().filter(|row| row.state == DriveState::Active).count();
    if geometry.fit(drives).is_none() {
        let needs = geometry.m() + 1;
        return Err(Fault::Wrong(format!("{geometry} needs {needs} drives at least, and {drives} are active")));
    }
    let lowers = asked.contains_key("lowers");
    propose(admin, Operation::Profile(ProfileChange::Put { id, class, geometry, from, lowers })).await?;
    profiles(&admin.client.read().await.map_err(|error| Fault::Wrong(error.to_string()))?)
}

async fn apply(admin: &Admin, view: &View, asked: &BTreeMap<String, String>) -> Result<Plan, Fault> {
    let plan = plan(admin, view, asked)?;
    let name = BucketName::new(plan.bucket.clone()).map_err(|error| Fault::Wrong(error.to_string()))?;
    let (id, _) =
        query::bucket_by_name(view, &name)?.ok_or_else(|| Fault::Wrong(format!("there is no bucket {name}")))?;
    let (profile, _) = by_class(view, &plan.class)?;
    let chosen = BucketProfile { profile, recoded: false, lowers: asked.contains_key("lowers") };
    propose(admin, Operation::PutBucketConfig { id, config: BucketConfig::Profile(chosen) }).await?;
    Ok(plan)
}

async fn propose(admin: &Admin, operation: Operation) -> Result<(), Fault> {
    match admin.client.propose(vec![operation]).await?.into_iter().next() {
        Some(Outcome::Refused(refusal)) => Err(Fault::Refused(refusal)),
        _ => Ok(()),
    }
}

fn plan(admin: &Admin, rows: &impl RowSource, asked: &BTreeMap<String, String>) -> Result<Plan, Fault> {
    let name = BucketName::new(of(asked, "bucket")?).map_err(|error| Fault::Wrong(error.to_string()))?;
    let (id, row) =
        query::bucket_by_name(rows, &name)?.ok_or_else(|| Fault::Wrong(format!("there is no bucket {name}")))?;
    let (_, wanted) = by_class(rows, of(asked, "class")?)?;
    let standard = by_class(rows, "STANDARD")?.1;
    let now = match BucketConfigRow::get(rows, &(id, ConfigKind::Profile))?.map(|row| row.config) {
        Some(BucketConfig::Profile(chosen)) => ProfileRow::get(rows, &chosen.profile)?.unwrap_or(standard.clone()),
        _ => standard.clone(),
    };
    let bytes = BucketLedgerRow::get(rows, &id)?.unwrap_or_default().bytes;
    let geometry = wanted.geometry;
    let written_bytes = bytes.div_ceil(geometry.k() as u64) * geometry.positions() as u64;
    let states = drive_states(rows)?;
    let active = states.iter().filter(|(_, row)| row.state == DriveState::Active);
    let free = active.filter_map(|(&drive, _)| Some(admin.drives.get(drive).ok()?.health().available_bytes));
    let free_bytes: u64 = free.fold(0, u64::saturating_add);
    let lowers = geometry.m() < standard.geometry.m();
    let refused = if lowers && row.lock.is_some() {
        Some("its versions can be locked, and would survive fewer losses than STANDARD promises".to_owned())
    } else if written_bytes > free_bytes {
        Some("the drives have not that much free".to_owned())
    } else {
        None
    };
    Ok(Plan {
        bucket: name.to_string(),
        class: wanted.class,
        geometry: geometry.to_string(),
        now: format!("{} ({})", now.class, now.geometry),
        bytes,
        written_bytes,
        free_bytes,
        survives: geometry.m(),
        lowers,
        seconds: (2 * written_bytes / BYTES_PER_SECOND).max(1),
        refused,
    })
}
