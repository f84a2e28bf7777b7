//! Tests of single modules, arranged like `src`. They are here so that the crate is compiled only once (ADR 0110).

mod lease;
mod margins;
mod plan;
mod scan;
mod status;
mod supervise;
mod throttle;
mod execute {
    mod compact;
    mod dispatch;
    mod failpoints;
    mod profile_change;
}
mod gc {
    mod abandon;
    mod queues;
    mod retire;
}
mod recovery {
    mod assembler;
}
mod stream {
    mod queue;
}
