//! Determines the drives that may receive new data, from the drive and profile rows and from local health information.
//!
//! The log is authoritative (invariant 6). Local information can only exclude a drive that the log considers active.
//!
//! A profile with a drive class uses a ring of only the drives of that class, as long as the class is *sufficient*: it has enough
//! drives for a stripe with all its parity, and such a stripe survives the loss of a node or zone whenever a stripe spread over
//! all drives would. Otherwise the profile uses all drives.

use core::ops::ControlFlow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::ring::RingDrive;
use cairn_core::{DriveId, Drives, Geometry, LogIndex, NodeId, Ring};
use cairn_metadata::Client;
use cairn_state_machine::row::table_end;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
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
pub(crate) struct ImpairedDrives {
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
    requested: Geometry,
    ring: Arc<Ring>,
    targets: UsableDrives,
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
#[derive(Debug, Clone)]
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
        let mut drives = Vec::new();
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
                drives.push((DriveId(id()?), DriveRow::decode(key, value)?));
            } else {
                profiles.insert(ProfileRow::parse_key(key)?, ProfileRow::decode(key, value)?);
            }
        }
        let (mut active, mut classes) = (ActiveDrives::default(), BTreeMap::<String, ActiveDrives>::new());
        for (drive, row) in drives.into_iter().filter(|(_, row)| row.state == DriveState::Active) {
            let zone = zones.get(&row.node).cloned().unwrap_or_default();
            let member = RingDrive { drive, node: row.node, zone, weight: row.weight };
            if let Some(class) = row.class {
                classes.entry(class).or_default().drives.insert(drive, member.clone());
            }
            active.drives.insert(drive, member);
        }
        let standard = profiles.get(&ProfileId::STANDARD).map(|row| row.geometry);
        let standard = standard.ok_or_else(|| invalid_row(&ProfileRow::key(&ProfileId::STANDARD)))?;
        let layout = Self {
            standard,
            profiles,
            active,
            classes,
            confined: BTreeSet::new(),
            last_check: Mutex::default(),
            last_targets: Mutex::default(),
        };
        let is_confined = |id: &ProfileId| {
            let is_sufficient =
                |class: &ActiveDrives| layout.is_sufficient(&class.all(), &layout.active.all(), layout.geometry(*id));
            layout.class(*id).is_some_and(is_sufficient)
        };
        Ok(Self { confined: layout.profiles.keys().copied().filter(is_confined).collect(), ..layout })
    }

    /// A profile's geometry. A profile that was just created may not be known locally yet; STANDARD is used until then.
    pub fn geometry(&self, profile: ProfileId) -> Geometry {
        self.profiles.get(&profile).map_or(self.standard, |row| row.geometry)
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
            if own.count() >= drives_min && (is_complete || self.is_sufficient(&own, &usable, self.geometry(profile))) {
                return (class.ring(), own);
            }
        }
        (self.active.ring(), usable)
    }

    /// Like [`Self::select`], but omits failed and full drives, and also slow or probably full ones if the stripe can do without
    /// them.
    pub(crate) fn targets(
        &self,
        profile: ProfileId,
        requested: Geometry,
        usable: UsableDrives,
        impaired: ImpairedDrives,
    ) -> (Arc<Ring>, UsableDrives) {
        if let Some(last) = self.last_targets.lock().get(&profile)
            && Arc::ptr_eq(&last.usable.0, &usable.0)
            && last.impaired == impaired
            && last.requested == requested
        {
            return (last.ring.clone(), last.targets.clone());
        }
        // Exclude full drives only after the selection, so that writes to a full class do not spill into other classes.
        let (ring, selected) = self.select(profile, usable.clone().without(&impaired.failed), 0);
        let selected = selected.without(&impaired.full);
        // An earlier refusal for lack of space never fails a write: if the drive is needed, it is tried again.
        let with_space = selected.clone().without(&impaired.probably_full);
        let selected = if requested.fit(with_space.count()).is_some() { with_space } else { selected };
        let targets = self.without_if_safe(selected, &impaired.slow, requested);
        let cached = CachedTargets { usable, impaired, requested, ring: ring.clone(), targets: targets.clone() };
        self.last_targets.lock().insert(profile, cached);
        (ring.clone(), targets)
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

    /// Estimates how many bytes of objects still fit in `profile` with `geometry`. `space` lists the drives that accept writes.
    pub fn capacity(
        &self,
        profile: ProfileId,
        geometry: Geometry,
        space: &BTreeMap<DriveId, DriveSpace>,
    ) -> UsableCapacity {
        let writable = space.keys().copied().filter(|drive| self.is_active(*drive)).collect();
        let (ring, selected) = self.select(profile, writable, 0);
        capacity::estimate(ring, geometry, selected.iter().map(|drive| (drive, space[&drive])).collect())
    }

    pub fn drive_class(&self, profile: ProfileId) -> Option<&str> {
        self.profiles.get(&profile)?.drive_class.as_deref()
    }

    fn class(&self, profile: ProfileId) -> Option<&ActiveDrives> {
        self.classes.get(self.drive_class(profile)?)
    }

    fn is_sufficient(&self, class: &UsableDrives, all: &UsableDrives, requested: Geometry) -> bool {
        let (own, possible) = (self.survived(class, requested), self.survived(all, requested));
        own.zip(possible).is_some_and(|(own, possible)| own.0 >= possible.0.min(1) && own.1 >= possible.1.min(1))
    }

    /// Whether stripes of `to` on these drives survive as many node and zone failures as those of `from`.
    pub fn keeps_failure_domains(&self, mut drives: BTreeSet<DriveId>, from: Geometry, to: Geometry) -> bool {
        drives.retain(|drive| self.is_active(*drive));
        let drives = UsableDrives(Arc::new(drives));
        let (nodes_before, zones_before) = self.survived(&drives, from).unwrap_or_default();
        self.survived(&drives, to).is_some_and(|(nodes, zones)| nodes >= nodes_before && zones >= zones_before)
    }

    /// Whether stripes of the profile `to` survive fewer node or zone failures than those of `from`, with all active drives.
    pub fn loses_failure_domains(&self, from: ProfileId, to: ProfileId) -> bool {
        let [before, after] = [from, to].map(|profile| {
            let (_, drives) = self.select(profile, self.active.drives.keys().copied().collect(), 0);
            self.survived(&drives, self.geometry(profile)).unwrap_or_default()
        });
        after.0 < before.0 || after.1 < before.1
    }

    /// How many node failures and how many zone failures a stripe on these drives survives. `None` if the drives are too few.
    fn survived(&self, drives: &UsableDrives, requested: Geometry) -> Option<(usize, usize)> {
        let geometry = requested.fit(drives.count())?;
        let each = || drives.0.iter().map(|drive| &self.active.drives[drive]);
        Some((
            losses_survived(each().map(|it| it.node), geometry),
            losses_survived(each().map(|it| &it.zone), geometry),
        ))
    }

    /// Excludes the `avoided` drives, unless stripes would then tolerate fewer node or zone failures, or not fit at
    /// all.
    pub fn without_if_safe(
        &self,
        usable: UsableDrives,
        avoided: &BTreeSet<DriveId>,
        requested: Geometry,
    ) -> UsableDrives {
        if avoided.is_empty() {
            return usable;
        }
        let fewer = usable.clone().without(avoided);
        match self.survived(&fewer, requested).zip(self.survived(&usable, requested)) {
            Some(((nodes, zones), (nodes_with, zones_with))) if nodes >= nodes_with && zones >= zones_with => fewer,
            _ => usable,
        }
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

/// The number of failure domains (nodes or zones) that an evenly spread stripe can lose. `domains` yields each drive's
/// domain.
fn losses_survived<D: Ord>(domains: impl Iterator<Item = D>, geometry: Geometry) -> usize {
    let mut drives: BTreeMap<D, usize> = BTreeMap::new();
    domains.for_each(|domain| *drives.entry(domain).or_default() += 1);
    let holds = |most: &usize| drives.values().map(|drives| drives.min(most)).sum::<usize>() >= geometry.positions();
    let spread = |most: usize| (0..geometry.positions() as u8).map(move |at| Some(geometry.spread_rank(at) / most));
    (1..=geometry.parity()).find(holds).map_or(0, |most| geometry.domains_survived(spread(most)))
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
mod tests {
    use cairn_core::WallTime;
    use cairn_state_machine::MapRows;

    use super::*;

    fn rows(states: &[DriveState]) -> MapRows {
        let mut rows = MapRows::default();
        let standard = ProfileRow {
            class: "STANDARD".into(),
            geometry: Geometry::standard_for(states.len()),
            drive_class: None,
            remote: None,
        };
        rows.0.insert(ProfileRow::key(&ProfileId::STANDARD), standard.encode());
        let node = NodeRow {
            zone: String::new(),
            joined: WallTime(0),
            voter: Some(1),
            no_vote_since: None,
            address: None,
            name: None,
        };
        rows.0.insert(NodeRow::key(&NodeId(1)), node.encode());
        for (number, &state) in states.iter().enumerate() {
            let (since, changed) = (LogIndex(1), WallTime(0));
            let row = DriveRow { node: NodeId(1), weight: 1, state, since, changed, label: String::new(), class: None };
            rows.0.insert(DriveRow::key(&DriveId(number as u64)), row.encode());
        }
        rows
    }

    #[test]
    fn only_active_drives_are_in_the_layout() {
        use DriveState::{Active, Draining, Lost};
        let layout = Layout::read(&rows(&[Active, Draining, Active, Lost, Active, Active])).unwrap();
        assert_eq!(layout.standard.to_string(), "4+2");
        assert_eq!(layout.ring().count(&|_| true), 4);
        assert!(layout.is_active(DriveId(0)) && !layout.is_active(DriveId(1)));
    }

    #[test]
    fn drives_are_avoided_unless_fault_tolerance_drops() {
        for (nodes, each, avoided, left) in [(1, 6, 1, 5), (1, 3, 1, 3), (6, 1, 2, 4), (3, 4, 2, 10), (3, 4, 3, 12)] {
            let mut layout = Layout::read(&rows(&vec![DriveState::Active; nodes * each])).unwrap();
            layout.active.drives.values_mut().for_each(|it| it.node = NodeId(it.drive.0 / each as u64));
            let (all, avoided) = (layout.active.all(), (0..avoided).map(DriveId).collect());
            assert_eq!(
                layout.without_if_safe(all, &avoided, "4+2".parse().unwrap()).count(),
                left,
                "{nodes} nodes of {each}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_to_many_drives_share_their_targets_until_something_changes() {
        let layout = Layout::read(&rows(&[DriveState::Active; 100])).unwrap();
        let targets = |unwritable, slow| {
            let impaired = ImpairedDrives { slow: [DriveId(slow)].into(), ..ImpairedDrives::default() };
            let usable = layout.usable(|drive| *drive != DriveId(unwritable));
            layout.targets(ProfileId::STANDARD, layout.standard, usable, impaired).1
        };
        let excluded =
            |targets: UsableDrives| (0..100).filter(|id| !targets.contains(DriveId(*id))).collect::<Vec<_>>();
        assert!(Arc::ptr_eq(&targets(1, 7).0, &targets(1, 7).0));
        assert_eq!(excluded(targets(2, 8)), [1, 8]);
        tokio::time::advance(2 * CHECK_AGE_MAX).await;
        assert_eq!(excluded(targets(2, 8)), [2, 8]);
    }

    #[test]
    fn wider_stripe_keeps_failure_domains_only_with_enough_nodes() {
        for (nodes, keeps) in [(1, true), (2, false), (3, true)] {
            let mut layout = Layout::read(&rows(&[DriveState::Active; 3])).unwrap();
            layout.active.drives.values_mut().for_each(|it| it.node = NodeId(it.drive.0 % nodes));
            let [mirror, wider] = [2, 3].map(Geometry::standard_for);
            assert_eq!(
                layout.keeps_failure_domains(layout.active.all().iter().collect::<BTreeSet<_>>(), mirror, wider),
                keeps,
                "{nodes} nodes"
            );
        }
    }

    #[test]
    fn missing_standard_profile_is_an_error() {
        let mut rows = rows(&[DriveState::Active]);
        rows.0.remove(&ProfileRow::key(&ProfileId::STANDARD));
        assert!(Layout::read(&rows).is_err());
    }
}
