//! Makes the list of problems (`docs/design/administration.md#problems`). [`collect`] is pure. Each of its parts finds its problems
//! without looking at the results of the others, and `ClusterStatus::set_problems` ranks them.

mod capacity;
mod drives;
mod nodes;
mod redundancy;
mod services;

use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::problem::Problem;
use cairn_admin_api::api::status::ClusterStatus;

pub(super) use self::capacity::{FORECAST_DAYS, Filling};
pub(super) use self::nodes::NodeFacts;

/// What is known beyond the status.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// One entry for each node that responds.
    pub nodes: Vec<NodeFacts>,
    pub filling: Vec<Filling>,
}

/// `status` must have its verdict.
pub(super) fn collect(status: &ClusterStatus, facts: &Facts) -> Vec<Problem> {
    let mut problems = redundancy::problems(status);
    problems.extend(drives::with_errors(status));
    problems.extend(capacity::problems(status, &facts.filling));
    problems.extend(nodes::problems(status, &facts.nodes));
    problems.extend(services::problems(status));
    problems
}

/// `node NAME`, or `the server` if it is standalone.
pub(super) fn owner(status: &ClusterStatus, node: &Node) -> String {
    if status.is_standalone() { "the server".to_owned() } else { format!("node {}", node.name()) }
}
