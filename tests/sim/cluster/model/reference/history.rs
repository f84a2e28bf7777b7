//! Snapshots, forks, and what changes a bucket without a request: the steps of a rewind, and lifecycle rules.

use std::rc::Rc;

use super::super::request::{Attributes, Condition, EXPIRES_IF_CURRENT, EXPIRES_IF_NONCURRENT, KEYS, Key};
use super::{Code, Object, State, Version, require};

/// The bucket configurations that a fork or an undeleted bucket keeps.
const INHERITED_CONFIGS: [&str; 3] = ["versioning", "encryption", "quota"];

/// A key that a rewind has yet to visit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PendingKey {
    wanted: Option<Version>,
    at_start: Option<Object>,
    /// Whether any version of the key has been written since the rewind started.
    pub is_written: bool,
}

impl Object {
    /// The object as a rewind or a fork restores it: without its retention, legal hold and upload id.
    fn restored(&self) -> Self {
        let attributes = Attributes { retention: None, hold: None, ..self.attributes.clone() };
        Self { attributes, upload: None, ..self.clone() }
    }
}

impl State {
    /// The versions of a snapshot, with the present configuration.
    pub fn at(&self, snapshot: u32) -> Result<Self, Code> {
        let versions = self.snapshots.get(&snapshot).ok_or("NoSuchSnapshot")?.to_vec();
        Ok(Self { exists: true, configs: self.configs.clone(), versions, ..Self::default() })
    }

    pub fn fork(&self, snapshot: Option<u32>) -> Option<Self> {
        let Self { mut configs, mut versions, .. } = snapshot.map_or(Ok(self.clone()), |it| self.at(it)).ok()?;
        configs.retain(|name, _| INHERITED_CONFIGS.contains(name));
        for object in versions.iter_mut().filter_map(|(_, version)| version.object.as_mut()) {
            *object = Rc::new(Object { is_public: false, ..object.restored() });
        }
        Some(Self { exists: true, configs, versions, ..Self::default() })
    }

    /// Returns the state of this empty bucket after it has been deleted and undeleted.
    pub fn undeleted(mut self) -> Self {
        self.configs.retain(|name, _| INHERITED_CONFIGS.contains(name) || *name == "object-lock");
        Self { uploads: Vec::new(), ..self }
    }

    /// Removes the past of a key that has no versions.
    pub fn purge(&mut self, key: Key) {
        for versions in self.snapshots.values_mut() {
            *versions = versions.iter().filter(|(it, _)| *it != key).cloned().collect();
        }
    }

    pub(super) fn start_rewind(&mut self, snapshot: u32) -> Result<(), Code> {
        require(self.rewinding.is_empty(), "(a rewind is running)")?;
        let past = self.at(snapshot)?;
        for key in KEYS {
            let wanted = past.object(&(key, None)).ok().map(|(at, _)| past.versions[at].1.clone());
            self.rewinding.insert(key, PendingKey { wanted, at_start: self.current(key).cloned(), is_written: false });
        }
        Ok(())
    }

    /// The states that one step of a background job can lead to.
    pub fn background_steps(&self) -> Vec<Self> {
        let expired = (0..self.versions.len()).filter_map(|at| self.expire(at));
        expired.chain(self.rewinding.keys().flat_map(|key| self.revert(key))).collect()
    }

    fn expire(&self, at: usize) -> Option<Self> {
        let (key, version) = &self.versions[at];
        let is_current = self.position(&(key, None)) == Some(at);
        let selected = if is_current { EXPIRES_IF_CURRENT } else { EXPIRES_IF_NONCURRENT };
        let mut next = (version.object.as_ref()?.attributes.tag == Some(selected)).then(|| self.clone())?;
        let is_deleted =
            if is_current { next.delete(&(key, None), false, &[]).is_ok() } else { next.remove(at, false).is_ok() };
        is_deleted.then_some(next)
    }

    fn revert(&self, key: Key) -> Vec<Self> {
        let mut unchanged = self.clone();
        let PendingKey { wanted, at_start, is_written } = unchanged.rewinding.remove(key).unwrap();
        let object = wanted.as_ref().and_then(|version| version.object.as_deref()).map(Object::restored);
        let mut states = Vec::new();
        if is_written || object == self.current(key).map(Object::restored) {
            states.push(unchanged.clone());
        }
        if at_start.as_ref() != self.current(key) {
            return states;
        }
        let mut next = unchanged.clone();
        let Some((object, wanted)) = object.zip(wanted) else {
            states.extend((at_start.is_some() && next.delete(&(key, None), false, &[]).is_ok()).then_some(next));
            return states;
        };
        // If the wanted version is still current, only its tags and ACL are restored. With a null or unknown version id the model
        // cannot tell whether it is the same version, so it allows both outcomes.
        if let Ok((at, current)) = self.object(&(key, None)) {
            let ids = self.versions[at].1.id.clone().zip(wanted.id);
            let mut amended = Object { is_public: object.is_public, ..current.clone() };
            amended.attributes.tag = object.attributes.tag;
            if amended.restored() == object && ids.as_ref().is_none_or(|(one, other)| one == other) {
                states.push(unchanged.clone());
                states.last_mut().unwrap().versions[at].1.object = Some(Rc::new(amended));
                if ids.is_some_and(|(id, _)| &*id != "null") {
                    return states;
                }
            }
        }
        next.put(key, object, &Condition::Always, &[]).unwrap();
        states.push(if next.exceeds_quota(self.usage()) { unchanged } else { next });
        states
    }
}
