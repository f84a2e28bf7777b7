//! Determines the drives that may receive new data, from the drive and profile rows and from local health information.
//!
//! The log is authoritative (invariant 6). Local information can only exclude a drive that the log considers active.
//!
//! A profile with a drive class uses a ring of only the drives of that class, as long as the class is *sufficient*: it has enough
//! drives for a stripe with all its parity, and such a stripe survives the loss of a node or zone whenever a stripe spread over
//! all drives would. Otherwise the profile uses all drives.
//!
//! [`Layout::scheme_for_write`] decides when a write is narrowed, exceeds the limit of its failure domain, or is refused
//! (`docs/design/failure-domains.md`).

use core::ops::ControlFlow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::domain::{Limits, Survived};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::ring::RingDrive;
use cairn_core::{ClusterShape, DriveId, Drives, FailureDomain, Geometry, LogIndex, NodeId, Ring, Scheme};
use cairn_metadata::Client;
use cairn_state_machine::row::table_end;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow, shape_of};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};
use tokio::time::Instant;

use crate::capacity::{self, DriveSpace, UsableCapacity};

const TABLES: [Table; 3] = [Table::Profile, Table::Node, Table::Drive];

/// With more drives than this, a write reuses a recent health check instead of checking every drive. If a drive has failed since
/// that check, the stripe writer falls back to another drive.
const ALWAYS_CHECKED_DRIVES_MAX: usize = 64;
const CHECK_AGE_MAX: Duration = Duration::from_millis(50);

/// An immutable snapshot of the placement configuration in the log.
#[derive(Debug)]
pub struct Layout {
    pub standard: Geometry,
    profiles: BTreeMap<ProfileId, ProfileRow>,
    /// The failure domain of each profile, whether it is stored or inferred.
    domains: BTreeMap<ProfileId, FailureDomain>,
    /// The zone of every node.
    zones: BTreeMap<NodeId, String>,
    /// All drives that have not been removed.
    drives: BTreeMap<DriveId, DriveRow>,
    active: ActiveDrives,
    classes: BTreeMap<String, ActiveDrives>,
    /// The profiles whose drive class has enough drives and failure domains, if all active drives are usable.
    confined: BTreeSet<ProfileId>,
    /// The result of [`Topology::usable`], and its time.
    last_check: Mutex<Option<(UsableDrives, Instant)>>,
    /// Caches [`Self::targets`] for writes with the same usable drives. Computing it visits every drive if some are impaired.
    last_targets: Mutex<BTreeMap<ProfileId, CachedTargets>>,
}

/// The drives that a write should avoid although their health check reports them as writable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImpairedDrives {
    pub failed: BTreeSet<DriveId>,
    /// The drives that have refused this write for lack of space.
    pub full: BTreeSet<DriveId>,
    /// The drives that have refused an earlier write for lack of space.
    pub probably_full: BTreeSet<DriveId>,
    pub slow: BTreeSet<DriveId>,
}

#[derive(Debug)]
struct CachedTargets {
    usable: UsableDrives,
    impaired: ImpairedDrives,
    wanted: Scheme,
    targets: WriteTargets,
}

/// Where and how a new stripe is written.
#[derive(Debug, Clone)]
pub struct WriteTargets {
    pub ring: Arc<Ring>,
    pub drives: UsableDrives,
    /// Its failure domain is smaller than the profile's if too few nodes or zones are up.
    pub scheme: Scheme,
}

/// Why no stripe can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    Drives,
    Space,
}

/// All active drives, or those of one class.
#[derive(Debug, Default)]
struct ActiveDrives {
    drives: BTreeMap<DriveId, RingDrive>,
    ring: OnceLock<Arc<Ring>>,
    all: OnceLock<UsableDrives>,
}

impl ActiveDrives {
    fn ring(&self) -> &Arc<Ring> {
        self.ring.get_or_init(|| Arc::new(Ring::new(self.drives.values().cloned())))
    }

    fn all(&self) -> UsableDrives {
        self.all.get_or_init(|| self.drives.keys().copied().collect()).clone()
    }
}

/// The active drives that appear reachable and writable from this process. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsableDrives(Arc<BTreeSet<DriveId>>);

impl FromIterator<DriveId> for UsableDrives {
    fn from_iter<I: IntoIterator<Item = DriveId>>(drives: I) -> Self {
        Self(Arc::new(drives.into_iter().collect()))
    }
}

#[derive(Debug)]
pub struct Topology {
    client: Client,
    drives: Arc<Drives>,
    cached: Mutex<Option<CachedLayout>>,
}

#[derive(Debug)]
struct CachedLayout {
    /// See [`View::layout_since`](cairn_metadata::View::layout_since).
    since: LogIndex,
    layout: Arc<Layout>,
}

impl Topology {
    pub fn new(client: Client, drives: Arc<Drives>) -> Self {
        Self { client, drives, cached: Mutex::new(None) }
    }

    /// Returns the layout from the local metadata, rebuilding it only if its rows have changed.
    pub fn layout(&self) -> Result<Arc<Layout>, RowError> {
        let view = self.client.read_stale();
        let since = view.layout_since();
        let lock = || self.cached.lock();
        let current = |cached: &Option<CachedLayout>| {
            cached.as_ref().filter(|cached| Some(cached.since) == since).map(|cached| Arc::clone(&cached.layout))
        };
        if let Some(layout) = current(&lock()) {
            return Ok(layout);
        }
        // Read the layout outside the lock, because that may wait for a drive. Concurrent callers still share one layout and its
        // rings.
        let layout = Arc::new(Layout::read(&view)?);
        let mut cached = lock();
        if let Some(layout) = current(&cached) {
            return Ok(layout);
        }
        if let Some(since) = since {
            *cached = Some(CachedLayout { since, layout: Arc::clone(&layout) });
        }
        Ok(layout)
    }

    pub fn usable(&self, layout: &Layout) -> UsableDrives {
        layout.usable(|drive| self.drives.get(*drive).is_ok_and(|store| store.writable().is_ok()))
    }
}

impl Layout {
    pub fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let mut zones = BTreeMap::new();
        let mut drives = BTreeMap::new();
        let mut profiles = BTreeMap::new();
        for (key, value) in &scan_layout_rows(rows)? {
            let (table, name) = key.split_first().expect("a key begins with its table");
            let id = || -> Result<u64, RowError> {
                let bytes = name.try_into().map_err(|_| invalid_row(key))?;
                Ok(u64::from_be_bytes(bytes))
            };
            if *table == Table::Node as u8 {
                zones.insert(NodeId(id()?), NodeRow::decode(key, value)?.zone);
            } else if *table == Table::Drive as u8 {
                drives.insert(DriveId(id()?), DriveRow::decode(key, value)?);
            } else {
                profiles.insert(ProfileRow::parse_key(key)?, ProfileRow::decode(key, value)?);
            }
        }
        drives.retain(|_, row| row.state != DriveState::Removed);
        if !profiles.contains_key(&ProfileId::STANDARD) {
            return Err(invalid_row(&ProfileRow::key(&ProfileId::STANDARD)));
        }
        Ok(Self::new(profiles, zones, drives))
    }

    /// The layout after these drives have left, for a plan.
    pub fn without_drives(&self, leaving: &BTreeSet<DriveId>) -> Self {
        let mut drives = self.drives.clone();
        drives.retain(|drive, _| !leaving.contains(drive));
        Self::new(self.profiles.clone(), self.zones.clone(), drives)
    }

    /// The layout while these drives are being drained, for a plan.
    pub fn with_draining(&self, leaving: &BTreeSet<DriveId>) -> Self {
        let mut drives = self.drives.clone();
        for (drive, row) in &mut drives {
            if leaving.contains(drive) {
                row.state = DriveState::Draining;
            }
        }
        Self::new(self.profiles.clone(), self.zones.clone(), drives)
    }

    /// The layout after a node has moved to another zone, for a plan.
    pub fn with_zone(&self, node: NodeId, zone: String) -> Self {
        let mut zones = self.zones.clone();
        zones.insert(node, zone);
        Self::new(self.profiles.clone(), zones, self.drives.clone())
    }

    /// The layout after a profile has been added or changed, for a plan.
    pub fn with_profile(&self, id: ProfileId, row: ProfileRow) -> Self {
        let mut profiles = self.profiles.clone();
        profiles.insert(id, row);
        Self::new(profiles, self.zones.clone(), self.drives.clone())
    }

    fn new(
        profiles: BTreeMap<ProfileId, ProfileRow>,
        zones: BTreeMap<NodeId, String>,
        drives: BTreeMap<DriveId, DriveRow>,
    ) -> Self {
        let domain_of = |row: &ProfileRow| row.domain.unwrap_or_else(|| row.inferred_domain(&zones, drives.values()));
        let domains = profiles.iter().map(|(id, row)| (*id, domain_of(row))).collect();
        let (mut active, mut classes) = (ActiveDrives::default(), BTreeMap::<String, ActiveDrives>::new());
        for (&drive, row) in drives.iter().filter(|(_, row)| row.state == DriveState::Active) {
            let zone = zones.get(&row.node).cloned().unwrap_or_default();
            let member = RingDrive { drive, node: row.node, zone, weight: row.weight };
            if let Some(class) = row.class.clone() {
                classes.entry(class).or_default().drives.insert(drive, member.clone());
            }
            active.drives.insert(drive, member);
        }
        let layout = Self {
            standard: profiles[&ProfileId::STANDARD].geometry,
            profiles,
            domains,
            zones,
            drives,
            active,
            classes,
            confined: BTreeSet::new(),
            last_check: Mutex::default(),
            last_targets: Mutex::default(),
        };
        let is_confined = |id: &ProfileId| {
            let is_sufficient =
                |class: &ActiveDrives| layout.is_sufficient(&class.all(), &layout.active.all(), layout.scheme(*id));
            layout.class(*id).is_some_and(is_sufficient)
        };
        Self { confined: layout.profiles.keys().copied().filter(is_confined).collect(), ..layout }
    }

    /// A profile's geometry. A profile that was just created may not be known locally yet; STANDARD is used until then.
    pub fn geometry(&self, profile: ProfileId) -> Geometry {
        self.profiles.get(&profile).map_or(self.standard, |row| row.geometry)
    }

    /// A profile's geometry and failure domain.
    pub fn scheme(&self, profile: ProfileId) -> Scheme {
        let domain = self.domains.get(&profile).unwrap_or(&self.domains[&ProfileId::STANDARD]);
        Scheme { geometry: self.geometry(profile), domain: *domain }
    }

    /// The profiles that store their data on the drives.
    pub fn profiles(&self) -> impl Iterator<Item = (ProfileId, &ProfileRow)> {
        self.profiles.iter().filter(|(_, row)| !row.is_remote()).map(|(id, row)| (*id, row))
    }

    /// Whether an operator or the creation of the cluster has chosen the profile's failure domain, as opposed to an upgrade.
    pub fn is_domain_chosen(&self, profile: ProfileId) -> bool {
        self.profiles.get(&profile).is_some_and(|row| row.domain.is_some() && row.is_domain_inferred.is_none())
    }

    /// The node of a drive, and the zone of that node. `None` if the drive is unknown or removed.
    pub fn location(&self, drive: DriveId) -> Option<(NodeId, &str)> {
        let node = self.drives.get(&drive)?.node;
        Some((node, self.zones.get(&node).map_or("", String::as_str)))
    }

    /// These drives, by node and zone.
    pub fn shape(&self, drives: impl IntoIterator<Item = DriveId>) -> ClusterShape {
        shape_of(&self.zones, drives.into_iter().filter_map(|drive| self.drives.get(&drive)))
    }

    /// The drives of a class, or all drives, that would receive data if nothing had failed: the active ones, and the lost ones of
    /// nodes that have no active drive.
    pub fn expected_drives(&self, class: Option<&str>) -> BTreeSet<DriveId> {
        let active = self.active.all();
        let mut drives: BTreeSet<DriveId> = active.iter().chain(self.drives_of_absent_nodes(&active)).collect();
        drives.retain(|drive| class.is_none() || self.drives[drive].class.as_deref() == class);
        drives
    }

    /// The [expected drives](Self::expected_drives) that a profile uses.
    pub fn expected_drives_of(&self, profile: ProfileId) -> BTreeSet<DriveId> {
        let class = if self.lacks_drives(profile) { None } else { self.drive_class(profile) };
        self.expected_drives(class)
    }

    /// The active and lost drives of the nodes that have none among the `present` drives.
    pub fn drives_of_absent_nodes(&self, present: &UsableDrives) -> Vec<DriveId> {
        let nodes: BTreeSet<NodeId> = present.iter().filter_map(|drive| Some(self.drives.get(&drive)?.node)).collect();
        let is_absent = |row: &DriveRow| row.state != DriveState::Draining && !nodes.contains(&row.node);
        self.drives.iter().filter(|(_, row)| is_absent(row)).map(|(drive, _)| *drive).collect()
    }

    /// The profile's scheme, or plain copies if [`Self::plain_copies`] applies.
    pub fn wanted_scheme(&self, client: &Client, drives: &Drives, profile: ProfileId) -> Scheme {
        let scheme = self.scheme(profile);
        match self.plain_copies(client, drives, scheme.geometry) {
            Some(geometry) => Scheme { geometry, domain: FailureDomain::Drive },
            None => scheme,
        }
    }

    /// If a standalone server has too few working drives for the tolerance of `requested`, returns a geometry with one full copy
    /// on each. That is the exception to invariant 9. An active drive that is merely full or hangs counts as working.
    pub fn plain_copies(&self, client: &Client, drives: &Drives, requested: Geometry) -> Option<Geometry> {
        if !client.allows_plain_copies() {
            return None;
        }
        let has_failed = |fault: Fault| !matches!(fault.kind, FaultKind::Full | FaultKind::Hung);
        // A drive that has just been added is registered shortly before its store appears.
        let works = |drive: &&DriveId| !drives.get(**drive).is_ok_and(|store| store.writable().is_err_and(has_failed));
        let working = self.active.drives.keys().filter(works).take(requested.tolerance() + 1).count();
        if !(1..=requested.tolerance()).contains(&working) {
            return None;
        }
        Geometry::new(1, working as u8 - 1).ok()
    }

    /// The ring of all active drives.
    pub fn ring(&self) -> &Ring {
        self.active.ring()
    }

    /// The ring for a profile's stripes, or `None` if its drive class has too few drives or failure domains.
    pub fn ring_of(&self, profile: ProfileId) -> Option<&Ring> {
        (!self.lacks_drives(profile)).then(|| self.class(profile).unwrap_or(&self.active).ring().as_ref())
    }

    /// Whether the profile has a drive class with too few drives or failure domains for its stripes.
    pub fn lacks_drives(&self, profile: ProfileId) -> bool {
        self.drive_class(profile).is_some() && !self.confined.contains(&profile)
    }

    /// Whether a drive is active and, if the profile has a drive class, in that class.
    pub fn belongs(&self, profile: ProfileId, drive: DriveId) -> bool {
        match self.drive_class(profile) {
            Some(class) => self.classes.get(class).is_some_and(|class| class.drives.contains_key(&drive)),
            None => self.is_active(drive),
        }
    }

    /// Whether a stripe has a chunk on an active drive outside the drive class of its profile.
    pub fn is_misplaced(&self, row: &StripeRow) -> bool {
        let is_outside = |drive| self.is_active(drive) && !self.belongs(row.profile(), drive);
        self.drive_class(row.profile()).is_some() && row.positions.iter().any(|placed| is_outside(placed.drive))
    }

    /// The ring and the drives for a new stripe. Uses the profile's drive class if its usable drives suffice for the geometry and
    /// number at least `drives_min`. Otherwise uses all usable drives.
    pub fn select(&self, profile: ProfileId, usable: UsableDrives, drives_min: usize) -> (&Arc<Ring>, UsableDrives) {
        if let Some(class) = self.class(profile).filter(|_| self.confined.contains(&profile)) {
            let own = match usable.count() == self.active.drives.len() {
                true => class.all(),
                false => class.drives.keys().copied().filter(|drive| usable.contains(*drive)).collect(),
            };
            let is_complete = own.count() == class.drives.len();
            if own.count() >= drives_min && (is_complete || self.is_sufficient(&own, &usable, self.scheme(profile))) {
                return (class.ring(), own);
            }
        }
        (self.active.ring(), usable)
    }

    /// Like [`Self::select`], but omits failed and full drives, and also slow or probably full ones if the stripe can do without
    /// them. `was_full` says whether a drive that is not usable had no room when it last reported.
    pub fn targets(
        &self,
        profile: ProfileId,
        wanted: Scheme,
        usable: UsableDrives,
        impaired: ImpairedDrives,
        was_full: &dyn Fn(DriveId) -> bool,
    ) -> Result<WriteTargets, Shortage> {
        if let Some(last) = self.last_targets.lock().get(&profile)
            && last.usable == usable
            && last.impaired == impaired
            && last.wanted == wanted
        {
            return Ok(last.targets.clone());
        }
        // Exclude full drives only after the selection, so that writes to a full class do not spill into other classes.
        let (ring, up) = self.select(profile, usable.clone().without(&impaired.failed), 0);
        let is_full = |drive| impaired.full.contains(&drive) || (!usable.contains(drive) && was_full(drive));
        let allowed = self.scheme_for_write(profile, wanted, &up, &is_full)?;
        let mut drives = up.without(&impaired.full);
        // An earlier refusal for lack of space never fails a write: if the drive is needed, it is tried again.
        let with_space = drives.clone().without(&impaired.probably_full);
        if self.shape(with_space.iter()).fit(allowed).is_some() {
            drives = with_space;
        }
        let drives = self.without_if_safe(drives, &impaired.slow, allowed);
        let scheme = self.shape(drives.iter()).fit(allowed).expect("drives are left out only if the stripe still fits");
        let targets = WriteTargets { ring: ring.clone(), drives, scheme };
        // A smaller failure domain depends on `was_full`, which is not part of the key.
        if scheme.domain == wanted.domain {
            self.last_targets
                .lock()
                .insert(profile, CachedTargets { usable, impaired, wanted, targets: targets.clone() });
        }
        Ok(targets)
    }

    /// The scheme of a stripe that is written to the drives that are `up` and not full. The first row that applies decides.
    ///
    /// | The stripe fits within its limit            | Result                                           |
    /// |---------------------------------------------|--------------------------------------------------|
    /// | on the drives that are up and have room     | It is narrowed as far as necessary               |
    /// | with all nodes up, only by using full drives | It is refused, because that does not end by itself |
    /// | otherwise                                   | It exceeds the limit, and repair spreads it later |
    pub fn scheme_for_write(
        &self,
        profile: ProfileId,
        wanted: Scheme,
        up: &UsableDrives,
        is_full: &dyn Fn(DriveId) -> bool,
    ) -> Result<Scheme, Shortage> {
        let with_room = self.shape(up.iter().filter(|drive| !is_full(*drive)));
        if let Some(scheme) = with_room.fit(wanted) {
            return Ok(scheme);
        }
        let shortage = if up.iter().any(is_full) { Shortage::Space } else { Shortage::Drives };
        if wanted.domain == FailureDomain::Drive {
            return Err(shortage);
        }
        let mut all_up: BTreeSet<DriveId> = up.iter().chain(self.drives_of_absent_nodes(up)).collect();
        all_up.extend(self.active.drives.keys().copied().filter(|drive| is_full(*drive)));
        if self.confined.contains(&profile) && up.iter().all(|drive| self.belongs(profile, drive)) {
            all_up.retain(|drive| self.drives[drive].class.as_deref() == self.drive_class(profile));
        }
        // The cluster may have too few nodes or zones even when all are up.
        let domain = self.shape(all_up.iter().copied()).fit_or_lower(wanted).ok_or(shortage)?.domain;
        all_up.retain(|drive| !is_full(*drive));
        let with_all_up = self.shape(all_up).fit(Scheme { domain, ..wanted }).ok_or(Shortage::Space)?;
        // The stripe is no wider than with all nodes up, so that copying suffices to spread it.
        with_room.fit_or_lower(with_all_up).ok_or(shortage)
    }

    fn usable(&self, is_writable: impl Fn(&DriveId) -> bool) -> UsableDrives {
        let check = || self.active.drives.keys().copied().filter(&is_writable).collect::<UsableDrives>();
        if self.active.drives.len() <= ALWAYS_CHECKED_DRIVES_MAX {
            return check();
        }
        let mut last = self.last_check.lock();
        last.take_if(|(_, time)| time.elapsed() > CHECK_AGE_MAX);
        last.get_or_insert_with(|| (check(), Instant::now())).0.clone()
    }

    /// Estimates how many bytes of objects still fit in `profile` with the scheme `wanted`. `space` lists the drives that accept
    /// writes, or would if they had room.
    pub fn capacity(
        &self,
        profile: ProfileId,
        wanted: Scheme,
        space: &BTreeMap<DriveId, DriveSpace>,
    ) -> UsableCapacity {
        let writable = space.keys().copied().filter(|drive| self.is_active(*drive)).collect();
        let (ring, up) = self.select(profile, writable, 0);
        let geometry_on = |with_room: &BTreeMap<DriveId, DriveSpace>| {
            let is_full = |drive| up.contains(drive) && !with_room.contains_key(&drive);
            self.scheme_for_write(profile, wanted, &up, &is_full).ok().map(|scheme| scheme.geometry)
        };
        let drives = up.iter().map(|drive| (drive, space[&drive])).collect();
        capacity::estimate(ring, wanted.geometry.tolerance(), &geometry_on, drives)
    }

    pub fn drive_class(&self, profile: ProfileId) -> Option<&str> {
        self.profiles.get(&profile)?.drive_class.as_deref()
    }

    fn class(&self, profile: ProfileId) -> Option<&ActiveDrives> {
        self.classes.get(self.drive_class(profile)?)
    }

    fn is_sufficient(&self, class: &UsableDrives, all: &UsableDrives, wanted: Scheme) -> bool {
        let (Some(own), Some(possible)) = (self.survived_at_best(class, wanted), self.survived_at_best(all, wanted))
        else {
            return false;
        };
        own.is_at_least(Survived { nodes: possible.nodes.min(1), zones: possible.zones.min(1) })
    }

    /// Whether stripes of the profile `to` survive fewer node or zone failures than those of `from`, with all active drives.
    pub fn loses_failure_domains(&self, from: ProfileId, to: ProfileId) -> bool {
        let [before, after] = [from, to].map(|profile| {
            let (_, drives) = self.select(profile, self.active.all(), 0);
            self.survived(profile, drives.iter(), self.scheme(profile))
        });
        !after.is_at_least(before)
    }

    /// The [limits](Ring::limits) of a new stripe of the profile on drives of this shape. `None` if they are too few.
    pub fn limits(&self, profile: ProfileId, shape: &ClusterShape, geometry: Geometry) -> Option<Limits> {
        self.ring_of(profile).unwrap_or_else(|| self.ring()).limits(shape, geometry)
    }

    /// What a new stripe of the profile survives on these drives, if the profile has the scheme `wanted`.
    pub fn survived(&self, profile: ProfileId, drives: impl IntoIterator<Item = DriveId>, wanted: Scheme) -> Survived {
        let shape = self.shape(drives);
        let Some(Scheme { geometry, .. }) = shape.fit_or_lower(wanted) else { return Survived::default() };
        self.limits(profile, &shape, geometry).map(|limits| limits.survived(geometry)).unwrap_or_default()
    }

    /// What a stripe survives if it is spread as widely as these drives allow. `None` if they are too few.
    fn survived_at_best(&self, drives: &UsableDrives, wanted: Scheme) -> Option<Survived> {
        let shape = self.shape(drives.iter());
        shape.survived_at_best(shape.fit_or_lower(wanted)?.geometry)
    }

    /// Excludes the `avoided` drives, unless stripes would then tolerate fewer node or zone failures, or not fit at
    /// all.
    pub fn without_if_safe(&self, usable: UsableDrives, avoided: &BTreeSet<DriveId>, wanted: Scheme) -> UsableDrives {
        if avoided.is_empty() {
            return usable;
        }
        let fewer = usable.clone().without(avoided);
        match self.survived_at_best(&fewer, wanted).zip(self.survived_at_best(&usable, wanted)) {
            Some((without, with)) if without.is_at_least(with) => fewer,
            _ => usable,
        }
    }

    pub fn active_drives(&self) -> UsableDrives {
        self.active.all()
    }

    /// The active drives, and the lost ones, which may return or be replaced.
    pub fn active_or_lost_drives(&self) -> impl Iterator<Item = DriveId> {
        self.drives.keys().copied().filter(|&drive| !self.is_draining(drive))
    }

    pub fn is_draining(&self, drive: DriveId) -> bool {
        self.drives.get(&drive).is_some_and(|row| row.state == DriveState::Draining)
    }

    /// Whether the log allows new data on the drive.
    pub fn is_active(&self, drive: DriveId) -> bool {
        self.active.drives.contains_key(&drive)
    }
}

impl UsableDrives {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = DriveId> + '_ {
        self.0.iter().copied()
    }

    pub fn without(mut self, drives: &BTreeSet<DriveId>) -> Self {
        if drives.iter().any(|drive| self.contains(*drive)) {
            Arc::make_mut(&mut self.0).retain(|drive| !drives.contains(drive));
        }
        self
    }

    pub fn contains(&self, drive: DriveId) -> bool {
        self.0.contains(&drive)
    }
}

fn scan_layout_rows(rows: &impl RowSource) -> Result<Vec<(Bytes, Bytes)>, RowError> {
    let mut found = Vec::new();
    for table in TABLES {
        rows.scan(&[table as u8], Some(&table_end(table)), &mut |key, value| {
            found.push((Bytes::copy_from_slice(key), value.clone()));
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

fn invalid_row(key: &[u8]) -> RowError {
    RowError::Corrupt { key: hex::encode(key), reason: "the row is missing or its key has the wrong length".into() }
}

#[cfg(test)]
mod tests;
