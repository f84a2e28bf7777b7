//! Tests of single modules, arranged like `src`. They are here so that the crate is compiled only once (ADR 0110).

mod apply {
    mod request;
}
mod operation {
    mod description;
}
mod rows {
    mod clock;
    mod lifecycle;
    mod lock;
}
