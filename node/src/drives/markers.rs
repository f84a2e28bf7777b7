//! Empty files whose names record what the operation log cannot. A start reads them; a stop or a recovery writes them.
//!
//! `docs/design/start.md` lists them all. The witness is not among them, because the running log reads and writes it.

pub(crate) mod abandoned;
pub(crate) mod drill;
pub(crate) mod log;
pub(crate) mod log_end;
pub mod unfinished_restore;
