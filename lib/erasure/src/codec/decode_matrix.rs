//! Computes and caches the decode matrix row that reconstructs a lost chunk from others.
//!
//! Every chunk is a weighted sum of the k data chunks. The weights of a Reed-Solomon parity chunk are found by encoding
//! unit vectors. Solving a linear system gives each lost chunk as a weighted sum of the survivors. Decoding thus needs
//! no FFT and treats data and parity alike.
//!
//! The field is GF(2^16) as in reed-solomon-simd: addition is XOR and multiplication uses logarithms. In each 64-byte
//! unit, element n has its low byte at n and its high byte at n + 32.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_core::Geometry;
use cairn_core::lock::{Mutex, MutexGuard};
use reed_solomon_simd::engine::tables::{self, ExpLog};
use reed_solomon_simd::engine::{GF_MODULUS, GfElement};

const UNIT_BYTES: usize = 64;

/// Cache size. A row takes about 100 bytes and microseconds to compute. One failed drive needs one row per geometry and
/// position, so only many simultaneous losses reach the limit.
const CACHED_ROWS_MAX: usize = 4096;

/// A decode matrix row in Horner form: each step adds a survivor to the sum and then multiplies the sum.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DecodeRow {
    /// For each survivor with a nonzero weight: its position and the logarithm of the factor (0 means 1).
    pub(super) steps: Vec<(u8, GfElement)>,
}

#[derive(PartialEq, Eq, Hash)]
struct ErasurePattern {
    geometry: Geometry,
    survivors: u32,
    wanted: u8,
}

static ROW_CACHE: Mutex<Option<HashMap<ErasurePattern, Arc<DecodeRow>>>> = Mutex::new(None);

/// Returns the row that computes position `wanted` from the positions `survivors`. They must be distinct, ascending, and
/// sufficient to decode it.
pub(super) fn decode_row(geometry: Geometry, survivors: &[u8], wanted: u8) -> Arc<DecodeRow> {
    let pattern = ErasurePattern { geometry, survivors: survivors.iter().fold(0, |set, at| set | 1 << at), wanted };
    if let Some(found) = row_cache().get_or_insert_default().get(&pattern) {
        return found.clone();
    }
    // Computed outside the lock. Concurrent misses produce the same result.
    let computed = Arc::new(compute_row(geometry, survivors, wanted));
    let mut cache = row_cache();
    let cache = cache.get_or_insert_default();
    if cache.len() >= CACHED_ROWS_MAX {
        cache.clear();
    }
    cache.insert(pattern, computed.clone());
    computed
}

fn row_cache() -> MutexGuard<'static, Option<HashMap<ErasurePattern, Arc<DecodeRow>>>> {
    ROW_CACHE.lock()
}

fn compute_row(geometry: Geometry, survivors: &[u8], wanted: u8) -> DecodeRow {
    let field = Field::new();
    let rows = generator_matrix(geometry);
    let known: Vec<&[GfElement]> = survivors.iter().map(|&at| &rows[at as usize][..]).collect();
    let weights = field.solve(&known, &rows[wanted as usize]).expect("the survivors determine the wanted chunk");
    let mut weighted: Vec<(u8, GfElement)> =
        survivors.iter().zip(weights).filter(|(_, weight)| *weight != 0).map(|(&at, w)| (at, field.log(w))).collect();
    // Adjacent survivors of equal weight need no multiplication between them.
    weighted.sort_by_key(|&(at, log)| (log, at));
    // Horner form: each step multiplies by the quotient of its weight and the next one, because a*w + b*v + c*u is
    // ((a * w/v + b) * v/u + c) * u.
    let following = weighted.iter().skip(1).map(|&(_, log)| log).chain([0]);
    let steps = weighted.iter().zip(following).map(|(&(at, log), next)| (at, field.quotient_log(log, next))).collect();
    DecodeRow { steps }
}

/// The generator matrix: k identity rows, followed by the parity rows.
pub(super) fn generator_matrix(geometry: Geometry) -> Vec<Vec<GfElement>> {
    let (k, m) = (geometry.k(), geometry.parity());
    let mut rows = vec![vec![0; k]; k + m];
    for data in 0..k {
        rows[data][data] = 1;
        if let Some(group) = geometry.group_of(data as u8) {
            // The weight in each global parity row is the square of that in the row before. Squaring is linear in this field, so
            // these rows stay independent after a local parity has eliminated a chunk. The code thus survives every loss that any
            // code of this layout can (Huang et al., USENIX ATC 2012).
            rows[k + usize::from(group)][data] = 1;
            for (global, row) in rows[k + geometry.local_groups()..].iter_mut().enumerate() {
                row[data] = tables::get_exp_log().exp[data << global];
            }
            continue;
        }
        let mut shards = vec![[0u8; UNIT_BYTES]; k];
        shards[data][0] = 1;
        let parity = reed_solomon_simd::encode(k, m, &shards).expect("every geometry is within the code's bounds");
        for (row, shard) in rows[k..].iter_mut().zip(parity) {
            row[data] = GfElement::from_le_bytes([shard[0], shard[UNIT_BYTES / 2]]);
        }
    }
    rows
}

/// Scalar field arithmetic for matrices. Bulk data uses the SIMD engine.
pub(super) struct Field(&'static ExpLog);

impl Field {
    pub(super) fn new() -> Self {
        Self(tables::get_exp_log())
    }

    fn log(&self, element: GfElement) -> GfElement {
        assert!(element != 0, "zero has no logarithm");
        self.0.log[element as usize]
    }

    fn product(&self, a: GfElement, b: GfElement) -> GfElement {
        if b == 0 { 0 } else { tables::mul(a, self.log(b), &self.0.exp, &self.0.log) }
    }

    /// Returns log(a / b), given log(a) and log(b).
    fn quotient_log(&self, dividend: GfElement, divisor: GfElement) -> GfElement {
        let modulus = u32::from(GF_MODULUS);
        ((u32::from(dividend) + modulus - u32::from(divisor)) % modulus) as GfElement
    }

    fn reciprocal(&self, element: GfElement) -> GfElement {
        self.0.exp[self.quotient_log(0, self.log(element)) as usize]
    }

    /// The weights with which `vectors` sum to `target`, by Gauss-Jordan elimination. `None` if there are none.
    pub(super) fn solve(&self, vectors: &[&[GfElement]], target: &[GfElement]) -> Option<Vec<GfElement>> {
        let equation = |at: usize| vectors.iter().chain([&target]).map(|vector| vector[at]).collect();
        let mut equations: Vec<Vec<GfElement>> = (0..target.len()).map(equation).collect();
        // `solved[i]` is the unknown for which equation `i` has been solved.
        let mut solved = Vec::with_capacity(vectors.len());
        for unknown in 0..vectors.len() {
            let at = solved.len();
            let Some(pivot) = (at..equations.len()).find(|&row| equations[row][unknown] != 0) else { continue };
            equations.swap(at, pivot);
            let scale = self.reciprocal(equations[at][unknown]);
            let scaled: Vec<GfElement> = equations[at].iter().map(|&element| self.product(element, scale)).collect();
            for equation in &mut equations {
                let factor = equation[unknown];
                if factor != 0 {
                    self.subtract(equation, &scaled, factor);
                }
            }
            equations[at] = scaled;
            solved.push(unknown);
        }
        let mut weights = vec![0; vectors.len()];
        for (&unknown, equation) in solved.iter().zip(&equations) {
            weights[unknown] = equation[vectors.len()];
        }
        equations[solved.len()..].iter().all(|equation| equation[vectors.len()] == 0).then_some(weights)
    }

    fn subtract(&self, from: &mut [GfElement], row: &[GfElement], factor: GfElement) {
        for (element, &other) in from.iter_mut().zip(row) {
            *element ^= self.product(other, factor);
        }
    }
}
