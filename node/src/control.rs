//! Control of the Raft membership: the choice of voters, and the nodes that are not members.

pub mod storage_nodes;
pub mod voters;
