//! The metrics of a node that cannot finish its start.

use cairn_admin_api::api::problem::Problem;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::{process, register, status};

pub fn halted() -> String {
    text(|cairn| {
        register::gauge(cairn, "halted", "Whether this node has halted, because applying a log entry panicked", 1)
    })
}

pub fn without_quorum(problems: Vec<Problem>) -> String {
    text(|cairn| status::problems(cairn, problems))
}

fn text(register_cause: impl FnOnce(&mut Registry)) -> String {
    let mut registry = Registry::default();
    process::register(&mut registry);
    let cairn = registry.sub_registry_with_prefix("cairn");
    register::gauge(cairn, "ready", "Whether this node is ready to serve requests", 0);
    register::gauge(cairn, "status_known", "Whether the cluster status was available for this scrape", 0);
    status::needs_attention(cairn, None);
    register_cause(cairn);
    let mut text = String::new();
    encode(&mut text, &registry).expect("writing to a string cannot fail");
    text
}
