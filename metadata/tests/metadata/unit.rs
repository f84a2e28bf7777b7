//! Tests of single modules, arranged like `src`. They are here so that the crate is compiled only once (ADR 0110).

mod leader;
mod peers;
mod principal;
mod restore;
mod wire;
mod apply {
    mod bucket_changes;
    mod hash_history;
    mod rejections;
    mod row_cache;
}
mod checkpoint {
    mod backoff;
    mod retention;
    mod space;
}
mod client {
    mod renewal;
    mod propose {
        mod batch;
        mod encoded;
        mod forward;
    }
    mod session {
        mod watermarks;
        mod window;
    }
}
mod raft {
    mod format;
    mod install;
    mod message;
    mod pieces;
    mod sole_member;
    mod volatile;
}
