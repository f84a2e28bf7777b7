//! The steps of a run of the model, and how often each is drawn.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
pub(super) enum Client {
    /// Puts objects that share one stripe. Each has the index of its key and the condition of its write.
    Pack(Vec<(usize, Condition)>),
    Inline(usize),
    Empty(usize),
    /// An empty object whose request was authorized while the key had no object.
    Guarded(usize),
    Long(usize, u32),
    Copy {
        from: usize,
        nth: usize,
        to: usize,
    },
    Delete(usize),
    DeleteNull(usize),
    DeleteNth(usize, usize),
    DeleteMissing(usize),
    Versioning(bool),
    Parts(uploads::Client),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Condition {
    None,
    Absent,
    Present,
}

impl Condition {
    pub(super) fn conditions(self) -> Conditions {
        match self {
            Self::None => Conditions::default(),
            Self::Absent => Conditions { if_none_match: Some(EtagCondition::Any), ..Default::default() },
            Self::Present => Conditions { if_match: Some(EtagCondition::Any), ..Default::default() },
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum Background {
    MakeGarbageDue,
    Collect,
    Retire,
    Move {
        stripe: usize,
        position: u8,
        drive: u64,
    },
    Rewrite {
        extents: Vec<usize>,
    },
    State {
        drive: u64,
        to: DriveState,
    },
    /// Moves a key's nth version to another storage class. If the flag is set, only the class name that the version reports
    /// changes.
    Transition(usize, usize, bool),
    HalfWritten,
    /// A node is full while an object is written to this key.
    Full(usize),
    /// On a copy of the rows, sets limits that the bucket and its owner have just reached, and checks that they are enforced.
    Limits,
    /// Backs up and recovers a copy of the rows.
    Backup,
    Jobs,
    CorrectTime(Option<u64>),
    /// Condemns an orphan of a new session. The session has crashed or, if `rolled_back`, is unknown to the metadata.
    Orphan {
        rolled_back: bool,
    },
    Repeat,
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    Clients(Vec<Client>),
    Background(Background),
    Packs((packs::Action, u32)),
}

pub(super) fn condition() -> impl Strategy<Value = Condition> {
    prop::sample::select(vec![Condition::None, Condition::None, Condition::Absent, Condition::Present])
}

fn client() -> impl Strategy<Value = Client> {
    let key = 0..KEYS.len();
    let condition = condition();
    prop_oneof![
        6 => prop::collection::vec((key.clone(), condition), 0..4).prop_map(Client::Pack),
        1 => key.clone().prop_map(Client::Inline),
        1 => key.clone().prop_map(Client::Empty),
        1 => key.clone().prop_map(Client::Guarded),
        2 => (key.clone(), 1u32..4).prop_map(|(key, pages)| Client::Long(key, pages)),
        3 => (key.clone(), 0usize..3, key.clone()).prop_map(|(from, nth, to)| Client::Copy { from, nth, to }),
        3 => key.clone().prop_map(Client::Delete),
        2 => key.clone().prop_map(Client::DeleteNull),
        3 => (key.clone(), 0usize..3).prop_map(|(key, nth)| Client::DeleteNth(key, nth)),
        1 => key.prop_map(Client::DeleteMissing),
        2 => prop::bool::ANY.prop_map(Client::Versioning),
        24 => uploads::client().prop_map(Client::Parts),
    ]
}

fn background() -> impl Strategy<Value = Background> {
    let state =
        prop::sample::select(vec![DriveState::Active, DriveState::Draining, DriveState::Lost, DriveState::Removed]);
    prop_oneof![
        2 => Just(Background::MakeGarbageDue),
        2 => Just(Background::Collect),
        3 => Just(Background::Retire),
        3 => (0usize..8, 0u8..3, 0..DRIVES)
            .prop_map(|(stripe, position, drive)| Background::Move { stripe, position, drive }),
        2 => prop::collection::vec(0usize..12, 1..5).prop_map(|extents| Background::Rewrite { extents }),
        1 => (3..DRIVES, state).prop_map(|(drive, to)| Background::State { drive, to }),
        3 => (0..KEYS.len(), 0usize..2, prop::bool::ANY).prop_map(|(key, nth, renames)| Background::Transition(key, nth, renames)),
        1 => Just(Background::HalfWritten),
        1 => (0..KEYS.len()).prop_map(Background::Full),
        1 => prop::bool::ANY.prop_map(|rolled_back| Background::Orphan { rolled_back }),
        2 => Just(Background::Limits),
        1 => prop::option::of(0..100_000u64).prop_map(Background::CorrectTime),
        1 => Just(Background::Backup),
        1 => Just(Background::Jobs),
        1 => Just(Background::Repeat),
    ]
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop::collection::vec(client(), 1..5).prop_map(Step::Clients),
        2 => background().prop_map(Step::Background),
        2 => packs::step().prop_map(Step::Packs),
    ]
}
