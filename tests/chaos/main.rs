//! Real processes, alone and in a cluster, killed and robbed of their drives. What was acknowledged must be there, byte for byte.

#![allow(clippy::unwrap_used, reason = "a test says what it expects by failing")]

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

/// The program under test.
const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// Whether the long mode was asked for.
fn long() -> bool {
    std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1")
}

/// Removes the directory of a disk under a running server, which may make a file in it just then.
fn destroy(disk: impl AsRef<std::path::Path>) {
    while let Err(error) = std::fs::remove_dir_all(&disk) {
        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty, "{error}");
    }
}
