//! Chaos tests: real servers and clusters with crashes and drive failures. Every acknowledged write must survive.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod balancer;
mod cluster;
mod cut_off;
mod dead_disk;
mod diagnostics;
mod draining;
mod encryption;
mod exposure;
mod full;
mod history;
mod key_files;
mod kill;
mod leaving;
mod life;
mod log;
mod lost_drives;
mod lying;
mod meter;
mod one_machine;
mod packing;
mod pages;
mod profiles;
mod quota;
mod rollback;
mod rolling;
mod scrubbing;
mod secret;
mod starting;
mod thousands;
mod versions;
mod voters;
mod workload;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// Whether `CAIRN_LONG=1` is set.
fn long() -> bool {
    std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1")
}

/// Removes a drive directory under a running server. Retries, because the server may create files concurrently.
fn destroy(disk: impl AsRef<std::path::Path>) {
    while let Err(error) = std::fs::remove_dir_all(&disk) {
        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty, "{error}");
    }
}
