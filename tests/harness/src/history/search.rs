//! The Wing and Gong linearizability search for one key: backtracking with memoized states.
//!
//! Three reductions keep the search short. None misses a linearization, since each can be reordered into one that is tried:
//!
//! - A read-only operation (a get or a failed condition) is placed as soon as it is legal. It does not affect later
//!   operations.
//! - An operation with an unknown outcome is placed only directly before an operation that needs it. Elsewhere it could
//!   be postponed, since it has no response time, or omitted.
//! - Of several such operations with the same effect, only the first is tried.

use std::collections::HashSet;

/// The value of an absent key.
pub(super) const NOTHING: u32 = 0;

/// The effect of an operation, according to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// Observed this value.
    Sees(u32),
    /// Observed a value other than this one.
    Misses(u32),
    /// Writes `value`, provided the current value matches `needs`.
    Sets { needs: Option<u32>, value: u32 },
}

impl Outcome {
    /// The resulting value, or `None` if the operation is illegal in this state.
    pub(super) fn apply(self, value: u32) -> Option<u32> {
        match self {
            Self::Sees(seen) => (seen == value).then_some(value),
            Self::Misses(missed) => (missed != value).then_some(value),
            Self::Sets { needs, value: new } => needs.is_none_or(|needs| needs == value).then_some(new),
        }
    }

    fn sets(self) -> bool {
        matches!(self, Self::Sets { .. })
    }
}

/// One operation. All invocation and response times are distinct.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub invoked: u64,
    /// `None` if the outcome is unknown.
    pub completed: Option<u64>,
    pub outcome: Outcome,
}

/// No linearization was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stuck {
    /// The state limit was reached.
    pub undecided: bool,
    /// The longest legal prefix, as step indexes.
    pub order: Vec<usize>,
    pub value: u32,
    /// The steps that real-time order allows next. One of them would have to be legal for the search to go on.
    pub next: Vec<usize>,
}

/// A bit set of the steps in a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Placed(Box<[u64]>);

impl Placed {
    fn none(of: usize) -> Self {
        Self(vec![0; of.div_ceil(64)].into())
    }

    fn has(&self, step: usize) -> bool {
        self.0[step / 64] & (1 << (step % 64)) != 0
    }

    fn add(&mut self, step: usize) {
        self.0[step / 64] |= 1 << (step % 64);
    }
}

#[derive(Debug, Clone)]
struct Prefix {
    placed: Placed,
    value: u32,
    /// The number of placed steps that have a response.
    linearized: usize,
    /// The last step, as an index into the [`Tree`].
    last: Option<usize>,
}

/// All explored prefixes, as pairs of parent and step.
#[derive(Debug, Default)]
struct Tree(Vec<(Option<usize>, usize)>);

impl Tree {
    fn grow(&mut self, prefix: &mut Prefix, step: usize) {
        self.0.push((prefix.last, step));
        prefix.last = Some(self.0.len() - 1);
        prefix.placed.add(step);
    }

    fn order(&self, mut last: Option<usize>) -> Vec<usize> {
        let mut order = Vec::new();
        while let Some(at) = last {
            let (before, step) = self.0[at];
            order.push(step);
            last = before;
        }
        order.reverse();
        order
    }
}

/// Searches for a linearization that starts from an absent key.
pub(super) fn linearize(steps: &[Step], states_max: usize) -> Result<(), Stuck> {
    let wanted = steps.iter().filter(|step| step.completed.is_some()).count();
    let mut tree = Tree::default();
    let start = Prefix { placed: Placed::none(steps.len()), value: NOTHING, linearized: 0, last: None };
    let (mut best, mut seen, mut open) = (start.clone(), HashSet::new(), vec![start]);
    while let Some(mut prefix) = open.pop() {
        place_reads(steps, &mut tree, &mut prefix);
        if prefix.linearized == wanted {
            return Ok(());
        }
        if prefix.linearized > best.linearized {
            best = prefix.clone();
        }
        if !seen.insert((prefix.placed.clone(), prefix.value)) {
            continue;
        }
        if seen.len() > states_max {
            return Err(stuck(steps, &tree, &best, true));
        }
        branch(steps, &mut tree, &prefix, &mut open);
    }
    Err(stuck(steps, &tree, &best, false))
}

fn stuck(steps: &[Step], tree: &Tree, best: &Prefix, undecided: bool) -> Stuck {
    let next = next(steps, best).filter(|&step| steps[step].completed.is_some()).collect();
    Stuck { undecided, order: tree.order(best.last), value: best.value, next }
}

/// The candidates for the next step: those invoked before the earliest pending response.
fn next(steps: &[Step], prefix: &Prefix) -> impl Iterator<Item = usize> {
    let left = || (0..steps.len()).filter(|&step| !prefix.placed.has(step));
    let first_response = left().filter_map(|step| steps[step].completed).min().unwrap_or(u64::MAX);
    left().filter(move |&step| steps[step].invoked < first_response)
}

fn place_reads(steps: &[Step], tree: &mut Tree, prefix: &mut Prefix) {
    loop {
        let fits = |&step: &usize| {
            let outcome = steps[step].outcome;
            !outcome.sets() && outcome.apply(prefix.value).is_some()
        };
        let fitting: Vec<usize> = next(steps, prefix).filter(fits).collect();
        if fitting.is_empty() {
            return;
        }
        for step in fitting {
            tree.grow(prefix, step);
            prefix.linearized += 1;
        }
    }
}

/// Pushes every extension of a prefix. The step with the earliest response is pushed last, and so is tried first.
fn branch(steps: &[Step], tree: &mut Tree, from: &Prefix, open: &mut Vec<Prefix>) {
    let (mut completed, mut unknown): (Vec<usize>, Vec<usize>) =
        next(steps, from).partition(|&step| steps[step].completed.is_some());
    completed.sort_by_key(|&step| std::cmp::Reverse(steps[step].completed));
    unknown.sort_by_key(|&step| (steps[step].outcome, steps[step].invoked));
    unknown.dedup_by_key(|step| steps[*step].outcome);
    let direct = |step: &&usize| steps[**step].outcome.apply(from.value).is_some();
    for &step in completed.iter().filter(|step| !direct(step)) {
        place_unknown_chain(steps, tree, &unknown, from, step, &mut vec![from.value], open);
    }
    for &step in completed.iter().filter(direct) {
        place(steps, tree, from.clone(), step, open);
    }
}

fn place(steps: &[Step], tree: &mut Tree, mut prefix: Prefix, step: usize, open: &mut Vec<Prefix>) {
    prefix.value = steps[step].outcome.apply(prefix.value).expect("only legal steps are placed");
    tree.grow(&mut prefix, step);
    prefix.linearized += usize::from(steps[step].completed.is_some());
    open.push(prefix);
}

/// Places a chain of steps with unknown outcomes, each depending on the previous one, until `wanted` is legal.
fn place_unknown_chain(
    steps: &[Step],
    tree: &mut Tree,
    unknown: &[usize],
    from: &Prefix,
    wanted: usize,
    values: &mut Vec<u32>,
    open: &mut Vec<Prefix>,
) {
    for &step in unknown.iter().filter(|step| !from.placed.has(**step)) {
        let Outcome::Sets { needs, .. } = steps[step].outcome else {
            unreachable!("a get without a response is omitted")
        };
        // Only the first step of a chain may be an unconditional write. A later one would make the steps before it unnecessary.
        let is_dependent = values.len() == 1 || needs.is_some();
        let Some(value) = steps[step].outcome.apply(from.value).filter(|value| is_dependent && !values.contains(value))
        else {
            continue;
        };
        let mut reached = from.clone();
        reached.value = value;
        tree.grow(&mut reached, step);
        if steps[wanted].outcome.apply(value).is_some() {
            place(steps, tree, reached, wanted, open);
            continue;
        }
        values.push(value);
        place_unknown_chain(steps, tree, unknown, &reached, wanted, values, open);
        values.pop();
    }
}
