//! Lists and changes storage profiles, and assigns them to buckets and to classes of drives.

use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::drive::SetDriveClassRequest;
use cairn_admin_api::api::profile::{
    self as api, ApplyProfileRequest, Profile, ProfilePlan, ProfilePlanRequest, Profiles, PutProfileRequest,
    RemoteClassRequest, StandardPlan, StandardPlanRequest, SurvivalChange,
};
use cairn_admin_api::format::counted;
use cairn_core::{Drives, FailureDomain, Geometry};
use cairn_metadata::{Client, View, query};
use cairn_placement::Layout;
use cairn_repair::scan::drive_states;
use cairn_state_machine::batch::RELEASE_0_5_VERSION;
use cairn_state_machine::operation::{BackupChange, ProfileChange, RepairCommand};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, BucketProfile};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::profile::{INSTANT_ACCESS_CLASSES, ProfileId, ProfileLedgerRow, ProfileRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Operation, Row};

use super::bucket;
use crate::api_error::{Result, commit, conflict, invalid, not_found};
use crate::drives::names::Names;
use crate::status::{StatusService, bucket_name, classes, standard, survival};

use crate::maintenance::bucket_profile::{self, by_class};

const BUCKETS_MAX: usize = 1000;

/// The limit on the drives in one request, because all their changes are committed as one proposal.
const DRIVES_MAX: usize = 1024;

pub(super) async fn list(service: Arc<StatusService>, _: Empty) -> Result<Profiles> {
    let space = service.drive_space().await?;
    let view = service.client.read().await?;
    let all = query::profiles(&view)?;
    let mut assigned = Vec::new();
    BucketConfigRow::scan(&view, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Profile(profile) = row.config {
            assigned.push((bucket, profile));
        }
        if assigned.len() < BUCKETS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let by_id = |id: ProfileId| all.iter().find(|(known, _)| *known == id).map(|(_, row)| row);
    let mut buckets = Vec::new();
    for (id, BucketProfile { profile, reencoded: recoded, .. }) in assigned {
        let bucket = bucket_name(&view, id)?;
        let class = by_id(profile).map_or_else(String::new, |row| row.class.clone());
        buckets.push(api::BucketProfile { bucket, class, reencoded: recoded });
    }
    let layout = Layout::read(&view)?;
    let proposed = standard::recommend(&layout, &standard::of_standard(&layout, space.clone()));
    let mut usage = classes::usage(&view, &service.drives)?;
    service.add_capacity(&mut usage, &space)?;
    let profiles = all.iter().map(|(id, ProfileRow { class, geometry, .. })| {
        let shape = layout.shape(layout.expected_drives_of(*id));
        let written = match shape.fit_or_lower(layout.scheme(*id)) {
            Some(narrowed) if shape.nodes() > 1 => narrowed.geometry,
            _ => *geometry,
        };
        Profile {
            class: class.clone(),
            geometry: geometry.to_string(),
            survives: geometry.tolerance(),
            overhead: written.positions() as f64 / written.k() as f64,
            usage: usage.remove(class).unwrap_or_default(),
        }
    });
    let remote = query::storage_classes(&view)?.into_iter().filter(|(_, row)| row.is_remote());
    Ok(Profiles {
        profiles: profiles.collect(),
        buckets,
        proposed: proposed.map(|scheme| scheme.geometry.to_string()),
        remote_classes: remote.map(|(_, row)| row.class).collect(),
        remote_bytes: CopyLedgerRow::read(&view)?.totals.remote_bytes,
    })
}

pub(super) async fn add_remote(
    service: Arc<StatusService>,
    RemoteClassRequest { class }: RemoteClassRequest,
) -> Result<Profiles> {
    let view = service.client.read().await?;
    if !BackupRow::of(&view, BackupTarget::External)?.enabled {
        return Err(conflict(
            "a remote storage class keeps its data with the external backup: see `cairn backup enable --help`",
        ));
    }
    let all = query::storage_classes(&view)?;
    match all.iter().find(|(_, row)| row.class == class) {
        Some((_, row)) if row.is_remote() => {}
        Some(_) => {
            return Err(conflict(format_args!(
                "{class} is already a storage class on the drives: choose another name"
            )));
        }
        // Lifecycle rules may name these classes without a profile, so existing rules would start to move data off the drives.
        None if INSTANT_ACCESS_CLASSES.contains(&class.as_str()) => {
            return Err(conflict(format_args!("clients use {class} for ordinary objects: choose another name")));
        }
        None => {
            commit(&service.client, vec![Operation::Profile(ProfileChange::AddRemote { id: next_id(&all), class })])
                .await?
        }
    }
    list(service, Empty {}).await
}

pub(super) async fn allow_remote(client: Client, request: api::AllowRemoteRequest) -> Result<Empty> {
    let view = client.read().await?;
    let change = BackupChange::AllowRemote(bucket::find(&view, &request.bucket)?.0, request.allowed);
    commit(&client, vec![Operation::Backup(change)]).await.map(|()| Empty {})
}

/// Profiles are never deleted, so ids are never reused.
fn next_id(all: &[(ProfileId, ProfileRow)]) -> ProfileId {
    ProfileId(all.last().map_or(0, |(id, _)| id.0 + 1))
}

/// A profile as a request would leave it.
struct PlannedProfile {
    id: ProfileId,
    before: Option<ProfileRow>,
    layout: Layout,
    survival: SurvivalChange,
}

impl PlannedProfile {
    fn new(view: &View, request: &PutProfileRequest) -> Result<Self> {
        let PutProfileRequest { class, geometry, drive_class, domain, .. } = request;
        let geometry: Geometry = geometry.parse().map_err(|reason| invalid(format_args!("geometry: {reason}")))?;
        let all = query::storage_classes(view)?;
        let known = all.iter().find(|(_, row)| row.class == *class);
        let id = known.map_or(next_id(&all), |(id, _)| *id);
        let before = known.map(|(_, row)| row.clone());
        let mut row = ProfileRow::new(class, geometry);
        row.drive_class = match drive_class {
            Some(name) => Some(name.clone()).filter(|name| !name.is_empty()),
            None => before.as_ref().and_then(|row| row.drive_class.clone()),
        };
        let current = Layout::read(view)?;
        let mut inferred = current.with_profile(id, row.clone()).scheme(id).domain;
        // A command that repeats the geometry and the drives does not lower the failure domain unasked.
        if before.as_ref().is_some_and(|it| it.geometry == geometry && it.drive_class == row.drive_class) {
            inferred = inferred.max(current.scheme(id).domain);
        }
        let domain = domain.unwrap_or(inferred);
        if domain != inferred && !stores_domains(view)? {
            return Err(conflict(format_args!(
                "{geometry} has the failure domain {inferred} until the upgrade is finalized: see `cairn upgrade status`"
            )));
        }
        if before.is_some() {
            require_protection_of_data(view, &current, id, class, domain)?;
        }
        let layout = current.with_profile(id, ProfileRow { domain: Some(domain), ..row });
        let scheme = layout.scheme(id);
        if domain > FailureDomain::Drive && layout.shape(layout.expected_drives_of(id)).fit(scheme).is_none() {
            return Err(invalid(format_args!(
                "{geometry} cannot survive the loss of a {domain}: it needs parity, and {} in at least two {domain}s",
                counted(geometry.tolerance().max(1) + 1, "drive")
            )));
        }
        let survived_before = before.as_ref().map(|_| survival::of(&current, id));
        let survival =
            SurvivalChange { class: class.clone(), before: survived_before, after: survival::of(&layout, id) };
        Ok(Self { id, before, layout, survival })
    }
}

/// Refuses to lower the failure domain of a profile that is in use below that of STANDARD, unless the drives cannot provide it. Its
/// data may be locked, or shared with objects of other profiles. Only `cairn profile apply` considers both.
fn require_protection_of_data(
    view: &View,
    layout: &Layout,
    id: ProfileId,
    class: &str,
    domain: FailureDomain,
) -> Result<()> {
    let current = layout.scheme(id);
    let required = current.domain.min(layout.scheme(ProfileId::STANDARD).domain);
    let is_attainable = layout.shape(layout.expected_drives_of(id)).fit(current).is_some();
    if id == ProfileId::STANDARD || domain >= required || !is_attainable {
        return Ok(());
    }
    let mut is_in_use = ProfileLedgerRow::get(view, &id)?.is_none_or(|ledger| ledger.bytes > 0);
    BucketConfigRow::scan(view, &[Table::BucketConfig as u8], |_, row| {
        is_in_use |= matches!(row.config, BucketConfig::Profile(assigned) if assigned.profile == id);
        if is_in_use { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if !is_in_use {
        return Ok(());
    }
    Err(conflict(format_args!(
        "{class} is in use, and its data may be locked or shared with other buckets, so it must still survive the loss of a \
         {required}. Use --survives {required}, or add another profile and apply it to the buckets that need less protection"
    )))
}

fn stores_domains(view: &View) -> Result<bool> {
    Ok(ClusterRow::version(view)? >= RELEASE_0_5_VERSION)
}

pub(super) async fn put(service: Arc<StatusService>, request: PutProfileRequest) -> Result<Profiles> {
    let client = service.client.clone();
    if request.class.is_empty() {
        return Err(invalid("class must not be empty"));
    }
    let view = client.read().await?;
    let PlannedProfile { id, before, layout, survival } = PlannedProfile::new(&view, &request)?;
    let PutProfileRequest { class, drive_class, allow_lower_redundancy, .. } = request;
    let geometry = layout.geometry(id);
    let from = before.map(|row| row.geometry);
    let drives = layout.active_drives().count();
    if drives <= geometry.tolerance() {
        let (required, active) = (counted(geometry.tolerance() + 1, "drive"), counted(drives, "active drive"));
        return Err(invalid(format_args!("{geometry} needs at least {required}, and the cluster has {active}")));
    }
    if !allow_lower_redundancy && let Some(lost) = survival.lost_domain() {
        return Err(invalid(format_args!(
            "{class} would tolerate fewer failures, and no longer the loss of a {lost}, and this was not confirmed"
        )));
    }
    let domain = stores_domains(&view)?.then_some(survival.after.domain);
    let mut changes =
        vec![ProfileChange::Put { id, class: class.clone(), geometry, from, allow_lower_redundancy, domain }];
    if let Some(name) = drive_class {
        let drive_class = Some(name).filter(|name| !name.is_empty());
        let is_member = |row: &DriveRow| row.state == DriveState::Active && row.class == drive_class;
        if let Some(name) = drive_class.as_ref()
            && !drive_states(&view)?.values().any(is_member)
        {
            return Err(not_found(format_args!("no active drive has the class {name}: see `cairn drive set-class`")));
        }
        changes.push(ProfileChange::SetDrives { class, drive_class });
    }
    // Commit each change separately, so that the drives do not change if the geometry is refused.
    for change in changes {
        commit(&client, vec![Operation::Profile(change)]).await?;
    }
    if from.is_some() {
        reencode_now(&client).await?;
    }
    list(service, Empty {}).await
}

pub(super) async fn set_drive_class(service: Arc<StatusService>, request: SetDriveClassRequest) -> Result<Profiles> {
    if !(1..=DRIVES_MAX).contains(&request.drives.len()) {
        return Err(invalid(format_args!("name 1 to {DRIVES_MAX} drives")));
    }
    let (names, mut operations) = (Names::read(&service.client.read().await?)?, Vec::new());
    for name in &request.drives {
        let ((drive, _), drive_class) =
            (names.find_drive(name, None)?, Some(request.class.clone()).filter(|it| !it.is_empty()));
        operations.push(Operation::Profile(ProfileChange::SetDriveClass { drive, drive_class }));
    }
    commit(&service.client, operations).await?;
    list(service, Empty {}).await
}

pub(super) async fn plan_standard(service: Arc<StatusService>, request: StandardPlanRequest) -> Result<StandardPlan> {
    let StandardPlanRequest { geometry, class, drive_class, domain } = request;
    let Some(geometry) = geometry else {
        return Ok(StandardPlan { change: standard::plan(&service, None).await?, survival: None });
    };
    let class = class.unwrap_or_else(|| "STANDARD".to_owned());
    let request = PutProfileRequest { class, geometry, drive_class, domain, allow_lower_redundancy: false };
    let planned = PlannedProfile::new(&service.client.read().await?, &request)?;
    let change = match planned.id == ProfileId::STANDARD && request.drive_class.is_none() {
        true => standard::plan(&service, Some(planned.layout.scheme(planned.id))).await?,
        false => None,
    };
    Ok(StandardPlan { change, survival: Some(planned.survival) })
}

pub(super) async fn plan((client, drives): (Client, Arc<Drives>), request: ProfilePlanRequest) -> Result<ProfilePlan> {
    let view = client.read().await?;
    bucket_profile::plan(&view, &drives, bucket::find(&view, &request.bucket)?, &request.class)
}

pub(super) async fn apply(
    (client, drives): (Client, Arc<Drives>),
    request: ApplyProfileRequest,
) -> Result<ProfilePlan> {
    let view = client.read().await?;
    let (id, row) = bucket::find(&view, &request.bucket)?;
    let plan = bucket_profile::plan(&view, &drives, (id, row), &request.class)?;
    if plan.lowers_redundancy && plan.refused.is_none() && !request.allow_lower_redundancy {
        return Err(invalid(
            "the profile tolerates fewer failures than STANDARD or the bucket's profile, and this was not confirmed",
        ));
    }
    let (profile, _) = by_class(&view, &request.class)?;
    let config = BucketConfig::Profile(BucketProfile {
        profile,
        reencoded: false,
        allow_lower_redundancy: request.allow_lower_redundancy,
    });
    commit(&client, vec![Operation::PutBucketConfig { id, config }]).await?;
    reencode_now(&client).await?;
    Ok(plan)
}

/// Starts re-encoding now, without the delay that normally follows a change of the drives.
async fn reencode_now(client: &Client) -> Result<()> {
    commit(client, vec![Operation::ControlRepair(RepairCommand::Run)]).await?;
    Ok(())
}
