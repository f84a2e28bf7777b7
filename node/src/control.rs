//! Control loops. Each keeps its pure decision apart from the task that applies it.

pub mod voters;
