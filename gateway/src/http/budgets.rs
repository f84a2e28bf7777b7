//! The memory budgets of a gateway. Each kind of use has its own, so that none can starve another.

use cairn_objects::budget::MemoryBudget;

#[derive(Debug)]
pub struct Budgets {
    /// For object data in response bodies.
    pub read: MemoryBudget,
    /// For the bodies of large objects and parts.
    pub stream: MemoryBudget,
    /// For other request bodies.
    pub write: MemoryBudget,
    /// For documents that have arrived, and what they are parsed into.
    pub parse: MemoryBudget,
    /// For large responses that are built whole, such as listings.
    pub reply: MemoryBudget,
}
