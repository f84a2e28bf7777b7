//! Operations on objects, and the request and response headers that they share. `cairn-objects` reads and writes the data.

pub mod annotations;
pub mod attributes;
pub mod copy;
pub mod delete;
pub mod get;
pub mod get_attributes;
mod get_remote;
pub mod lock;
pub mod part;
pub mod pending_move;
pub mod preconditions;
pub mod put;
pub mod range;
pub mod raw_headers;
mod reauthorize;
pub mod replica;
pub mod request_body;
pub mod response_headers;
pub mod storage_class;
pub mod tagging;
