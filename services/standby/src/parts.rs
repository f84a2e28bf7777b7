//! Divides the catalog into parts, so that a poll carries only the parts that have changed, and no account keeps another from arriving.
//!
//! A part belongs to one account. Whether an item begins a new part depends on the hash of its id, so a change of one item leaves
//! the other parts as they were. The standby uses an account only when it has all parts that one poll has listed for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_state_machine::row::write_cbor;
use cairn_state_machine::rows::identity::EntityId;
use minicbor::Encode;

use crate::protocol::{Catalog, PartHash, Parts};

/// The usual size of a part. Whatever ids a tenant chooses, a part has between a quarter and four times this size.
const PART_BYTES: u64 = 64 << 10;

/// A response ends with the part that takes it beyond this size.
const RESPONSE_BYTES: usize = 512 << 10;

/// Returns the hash and the length of an item's encoding.
fn digest(item: &impl Encode<()>) -> (PartHash, usize) {
    let mut bytes = Vec::new();
    write_cbor(item, &mut bytes);
    let hash = blake3::hash(&bytes);
    let (words, _) = hash.as_bytes().as_chunks();
    ((u64::from_be_bytes(words[0]), u64::from_be_bytes(words[1])), bytes.len())
}

#[derive(Default)]
struct Account {
    parts: Vec<Catalog>,
    last_part_bytes: u64,
}

impl Account {
    fn part_for(&mut self, id: &impl Encode<()>, item: &impl Encode<()>) -> &mut Catalog {
        let ((draw, _), _) = digest(id);
        let bytes = digest(item).1 as u64;
        let is_drawn = draw % PART_BYTES < bytes && self.last_part_bytes >= PART_BYTES / 4;
        if self.parts.is_empty() || is_drawn || self.last_part_bytes > 4 * PART_BYTES {
            self.parts.push(Catalog::default());
            self.last_part_bytes = 0;
        }
        self.last_part_bytes += bytes;
        self.parts.last_mut().expect("there is a part")
    }
}

/// Moves everything that belongs to an account out of `catalog`. The accounts take turns at sending a part that is not `known`, and
/// `random` chooses the first.
pub(crate) fn split(catalog: &mut Catalog, known: &BTreeSet<PartHash>, random: u64) -> Parts {
    let mut accounts = BTreeMap::<EntityId, Account>::new();
    for (id, key) in std::mem::take(&mut catalog.keys) {
        let account = accounts.entry(catalog.account_of(key.owner)).or_default();
        account.part_for(&id, &key).keys.insert(id, key);
    }
    for (id, sent) in std::mem::take(&mut catalog.entities) {
        accounts.entry(sent.entity.account).or_default().part_for(&id, &sent).entities.insert(id, sent);
    }
    for (name, target) in std::mem::take(&mut catalog.targets) {
        accounts.entry(target.account).or_default().part_for(&name, &target).targets.insert(name, target);
    }
    for (id, settings) in std::mem::take(&mut catalog.buckets) {
        accounts.entry(owner(&settings.owner)).or_default().part_for(&id, &settings).buckets.insert(id, settings);
    }

    let mut result = Parts::default();
    let mut turns = VecDeque::new();
    for (id, account) in accounts {
        let mut missing = VecDeque::new();
        for part in account.parts {
            let (hash, bytes) = digest(&part);
            result.accounts.entry(id).or_default().push(hash);
            if !known.contains(&hash) {
                missing.push_back((hash, bytes, part));
            }
        }
        if !missing.is_empty() {
            rotate(&mut missing, random >> 32);
            turns.push_back(missing);
        }
    }
    rotate(&mut turns, random);
    let mut total = 0;
    while total <= RESPONSE_BYTES
        && let Some(mut missing) = turns.pop_front()
    {
        if let Some((hash, bytes, part)) = missing.pop_front() {
            total += bytes;
            result.sent.insert(hash, part);
            turns.push_back(missing);
        }
    }
    result
}

fn rotate<T>(queue: &mut VecDeque<T>, random: u64) {
    queue.rotate_left(random.checked_rem(queue.len() as u64).unwrap_or(0) as usize);
}

/// Adds the complete accounts to `catalog`, and returns the others. `cache` keeps the parts that are still listed.
pub(crate) fn join(catalog: &mut Catalog, parts: Parts, cache: &mut BTreeMap<PartHash, Catalog>) -> BTreeSet<EntityId> {
    let listed: BTreeSet<_> = parts.accounts.values().flatten().collect();
    cache.extend(parts.sent);
    cache.retain(|hash, _| listed.contains(hash));
    let mut incomplete = BTreeSet::new();
    for (account, hashes) in &parts.accounts {
        if !hashes.iter().all(|hash| cache.contains_key(hash)) {
            incomplete.insert(*account);
            continue;
        }
        for hash in hashes {
            let part = cache[hash].clone();
            catalog.entities.extend(part.entities);
            catalog.keys.extend(part.keys);
            catalog.targets.extend(part.targets);
            catalog.buckets.extend(part.buckets);
        }
    }
    incomplete
}

/// The account that owns a bucket. The state machine refuses a received bucket whose owner is not an account.
pub(crate) fn owner(text: &str) -> EntityId {
    text.parse().unwrap_or(EntityId::DEFAULT_ACCOUNT)
}

impl Catalog {
    pub(crate) fn account_of(&self, entity: EntityId) -> EntityId {
        self.entities.get(&entity).map_or(EntityId::DEFAULT_ACCOUNT, |sent| sent.entity.account)
    }

    /// Removes the identities and targets of these accounts.
    pub(crate) fn leave_out(&mut self, accounts: &BTreeSet<EntityId>) {
        let mut keys = std::mem::take(&mut self.keys);
        keys.retain(|_, key| !accounts.contains(&self.account_of(key.owner)));
        self.keys = keys;
        self.entities.retain(|_, sent| !accounts.contains(&sent.entity.account));
        self.targets.retain(|_, target| !accounts.contains(&target.account));
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;
    use cairn_state_machine::rows::identity::{Detail, Entity};

    use super::*;
    use crate::protocol::SentEntity;

    const LARGE: EntityId = EntityId(1);
    const SMALL: EntityId = EntityId(2);

    fn add(catalog: &mut Catalog, account: EntityId, id: u64) {
        let entity = Box::new(Entity::new(account, format!("{id:01000}"), Detail::Account));
        let sent = SentEntity { entity, created: WallTime(1), sessions_revoked: None, limits: Default::default() };
        catalog.entities.insert(EntityId(id), sent);
    }

    /// Returns what the standby can use, the incomplete accounts, and the number of parts that were sent.
    fn poll(primary: &Catalog, cache: &mut BTreeMap<PartHash, Catalog>) -> (Catalog, BTreeSet<EntityId>, usize) {
        let mut catalog = primary.clone();
        let parts = split(&mut catalog, &cache.keys().copied().collect(), 0);
        let sent = parts.sent.len();
        let incomplete = join(&mut catalog, parts, cache);
        (catalog, incomplete, sent)
    }

    #[test]
    fn account_that_keeps_changing_does_not_starve_a_larger_one() {
        let (mut steady, mut cache) = (Catalog::default(), BTreeMap::new());
        for id in 0..2000 {
            add(&mut steady, LARGE, 10 + id);
        }
        let has_arrived = (1..20).any(|turn| {
            let mut primary = steady.clone();
            for id in 0..800 {
                add(&mut primary, SMALL, turn * 10_000 + id);
            }
            !poll(&primary, &mut cache).1.contains(&LARGE)
        });
        assert!(has_arrived);
    }

    #[test]
    fn chosen_ids_do_not_make_small_parts() {
        let mut primary = Catalog::default();
        let begins_a_part = |id: &u64| digest(&EntityId(*id)).0.0 % PART_BYTES < 1000;
        for id in (10..).filter(begins_a_part).take(160) {
            add(&mut primary, SMALL, id);
        }
        assert!(split(&mut primary, &BTreeSet::new(), 0).accounts[&SMALL].len() <= 11);
    }

    #[test]
    fn small_account_arrives_at_once_and_a_change_resends_little() {
        let (mut primary, mut cache) = (Catalog::default(), BTreeMap::new());
        for id in 0..2000 {
            add(&mut primary, LARGE, 10 + 2 * id);
        }
        add(&mut primary, SMALL, 9999);
        let (catalog, incomplete, _) = poll(&primary, &mut cache);
        assert_eq!((catalog.entities.len(), incomplete), (1, BTreeSet::from([LARGE])));
        assert!((0..5).any(|_| poll(&primary, &mut cache).0 == primary));

        add(&mut primary, LARGE, 11);
        let (catalog, _, sent) = poll(&primary, &mut cache);
        assert!(catalog == primary && sent <= 3, "{sent} parts were sent");
    }
}
