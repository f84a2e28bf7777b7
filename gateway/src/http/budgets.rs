//! The memory budgets of a gateway. Each kind of use has its own, so that none can starve another.

use cairn_iam::Principal;
use cairn_objects::budget::MemoryBudget;
use cairn_objects::transfer::UNRESERVED_BYTES;

#[derive(Debug)]
pub struct Budgets {
    /// For memory that a request keeps while it uses the other budgets: its caller's large policies, a large signed chunk, a
    /// console page's form and internal responses, or a ZIP archive's directory.
    pub request: MemoryBudget,
    /// For the metadata of Iceberg tables. The catalog holds this memory while its S3 subrequests use the budgets below.
    pub tables: MemoryBudget,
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

impl Budgets {
    pub fn all(&self) -> [&MemoryBudget; 7] {
        let Self { request, tables, read, stream, write, parse, reply } = self;
        [request, tables, read, stream, write, parse, reply]
    }
}

/// What a request must reserve for its principal, if anything. Each temporary key has its own copy of the parsed policies.
pub fn principal_bytes(principal: &Principal) -> Option<u64> {
    (principal.weight() as u64).checked_sub(UNRESERVED_BYTES)
}
