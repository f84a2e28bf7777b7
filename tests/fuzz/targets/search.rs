//! Runs the inputs that the fuzzer generates. Starting a node costs as much as dozens of requests, so consecutive inputs share a
//! node even after they have changed its state.

use super::{NEXT_INPUT, Target, server};

/// How many inputs share a node once it has changed. With a higher limit, too many inputs would find that earlier ones had
/// deleted or changed the fixture's buckets and users.
const SHARING_INPUTS_MAX: usize = 64;

#[derive(Debug)]
pub struct Failure {
    pub message: String,
    /// Reproduces the failure in [`Target::check`]. Includes the earlier inputs if the last one does not fail alone.
    pub input: Vec<u8>,
}

#[derive(Default)]
pub struct Search {
    /// The inputs since the node was in the state of the fixture.
    inputs: Vec<Vec<u8>>,
}

impl Search {
    pub fn check(&mut self, target: &Target, input: &[u8]) -> Result<(), Failure> {
        if self.inputs.len() == SHARING_INPUTS_MAX {
            server::discard();
        }
        if !server::has_kept_changes() {
            self.inputs.clear();
        }
        self.inputs.push(input.to_vec());
        let Err(message) = target.continue_with(input) else { return Ok(()) };
        let sequence = self.inputs.join(NEXT_INPUT);
        for input in [input.to_vec(), sequence.clone()] {
            target.check(&input).map_err(|message| Failure { message, input })?;
        }
        server::discard();
        Err(Failure { message: format!("{message}\nIt did not recur in a replay."), input: sequence })
    }
}
