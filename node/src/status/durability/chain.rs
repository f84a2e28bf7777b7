//! The Markov chain behind the durability estimate (docs/design/durability.md). Pure.
//!
//! ```text
//! chunks that the weakest stripe lacks:   0 <--> 1 <--> ... <--> tolerance --> loss
//! ```

const YEAR_SECONDS: f64 = 365.25 * 86_400.0;

/// Stripes that are spread evenly over some drives, and how they are repaired.
#[derive(Debug, Clone, Copy)]
pub(super) struct Chain {
    pub drives: usize,
    /// The number of drives in a group, such as a node, that holds at most one chunk of each stripe.
    pub drives_per_domain: f64,
    /// The number of chunks in a stripe.
    pub width: usize,
    pub tolerance: usize,
    /// The number of chunks that the weakest stripe lacks now; at most `tolerance`.
    pub missing: usize,
    /// Failures per drive and year.
    pub failure_rate: f64,
    /// From a failure to the start of its repair.
    pub delay_seconds: f64,
    /// From the start of a repair until one failure is repaired.
    pub rebuild_seconds: f64,
}

impl Chain {
    /// For each state (the number of missing chunks), the yearly rates of a further failure and of a repair.
    fn rates(&self) -> Vec<(f64, f64)> {
        let mut rebuild_seconds = self.rebuild_seconds;
        let of_state = |state: usize| {
            let chunks_left = self.width.saturating_sub(state).max(1) as f64;
            let partners = (self.drives as f64 - state as f64 * self.drives_per_domain).max(chunks_left);
            if state == 0 {
                return (partners * self.failure_rate, 0.0);
            }
            let repair_rate = YEAR_SECONDS / (self.delay_seconds + rebuild_seconds);
            // A further failure hits only this share of the stripes that are already weakest. Those are rebuilt first, so the
            // next state is left sooner.
            rebuild_seconds *= chunks_left / partners;
            (partners * self.failure_rate, repair_rate)
        };
        (0..=self.tolerance).map(of_state).collect()
    }

    /// The probability that any stripe is lost within a year: before the current damage is repaired, or afterwards.
    pub(super) fn annual_loss_probability(&self) -> f64 {
        let (mut years_to_next, mut years_to_loss) = (0.0, 0.0);
        let (mut odds, mut odds_below, mut odds_total) = (1.0, 0.0, 0.0);
        for (state, (up, down)) in self.rates().into_iter().enumerate() {
            years_to_next = (1.0 + down * years_to_next) / up;
            years_to_loss += years_to_next;
            // The chance of a loss before the current damage is repaired is that of the gambler's ruin problem: a ratio of sums
            // of these odds.
            odds *= if state == 0 { 1.0 } else { down / up };
            odds_total += odds;
            odds_below += if state < self.missing { odds } else { 0.0 };
        }
        let (before, afterwards) = (odds_below / odds_total, -f64::exp_m1(-1.0 / years_to_loss));
        before + (1.0 - before) * afterwards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Chain = Chain {
        drives: 8,
        drives_per_domain: 1.0,
        width: 6,
        tolerance: 2,
        missing: 0,
        failure_rate: 0.02,
        delay_seconds: 900.0,
        rebuild_seconds: 200_000.0,
    };

    /// Squares the transition matrix of a very short step until it covers a year.
    fn solve_numerically(chain: &Chain) -> f64 {
        const SQUARINGS: i32 = 32;
        let (states, step) = (chain.tolerance + 2, 0.5f64.powi(SQUARINGS));
        let mut matrix = vec![vec![0.0; states]; states];
        matrix[states - 1][states - 1] = 1.0;
        for (state, (up, down)) in chain.rates().into_iter().enumerate() {
            matrix[state][state.saturating_sub(1)] = down * step;
            matrix[state][state] = 1.0 - (up + down) * step;
            matrix[state][state + 1] = up * step;
        }
        for _ in 0..SQUARINGS {
            let cell = |row: &[f64], to: usize| row.iter().zip(&matrix).map(|(first, then)| first * then[to]).sum();
            matrix = matrix.iter().map(|row| (0..states).map(|to| cell(row, to)).collect()).collect();
        }
        matrix[chain.missing][states - 1]
    }

    #[test]
    fn closed_form_matches_the_numerical_solution() {
        let large = Chain { drives: 1200, drives_per_domain: 12.0, width: 16, tolerance: 3, ..SMALL };
        for chain in
            [SMALL, large, Chain { tolerance: 0, ..SMALL }, Chain { drives: 12, width: 12, tolerance: 4, ..SMALL }]
        {
            for missing in 0..=chain.tolerance {
                let chain = Chain { missing, ..chain };
                let ratio = chain.annual_loss_probability() / solve_numerically(&chain);
                assert!((0.99..1.05).contains(&ratio), "{ratio} for {chain:?}");
            }
        }
    }

    #[test]
    fn double_parity_matches_the_textbook_formula() {
        let raid_6 = Chain { drives: 6, ..SMALL };
        let repair_years = 200_900.0 / YEAR_SECONDS;
        let expected = 6.0 * 5.0 * 4.0 * 0.02f64.powi(3) * repair_years.powi(2);
        assert!((raid_6.annual_loss_probability() / expected - 1.0).abs() < 0.01);
    }

    #[test]
    fn declustering_shortens_the_repair_of_a_second_failure() {
        let rates = Chain { drives: 100, drives_per_domain: 10.0, delay_seconds: 0.0, ..SMALL }.rates();
        // The 5 other chunks of a stripe are spread over 90 drives.
        assert!((rates[1].0 - 90.0 * 0.02).abs() < 1e-9 && (rates[2].1 / rates[1].1 - 90.0 / 5.0).abs() < 1e-9);
    }
}
