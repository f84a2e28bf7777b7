//! Converts the statistics of a local drive's storage engine to their API form.

use cairn_admin_api::api::drive::{DriveLoad, EngineStats, Latency, ScrubProgress};
use cairn_core::latency::Quantiles;
use cairn_core::{ChunkStore as _, DriveId};
use cairn_storage_node::{Drive, DriveStats};

use crate::drives::local::LocalDrives;

pub fn of_all(drives: &LocalDrives) -> Vec<(DriveId, EngineStats)> {
    drives.opened().iter().map(|drive| (drive.drive(), stats(drive))).collect()
}

pub fn stats(drive: &Drive) -> EngineStats {
    let DriveStats { chunks, space: accounts, load, latencies, scrub, errors: _ } = drive.stats();
    let report = drive.report();
    let by_name = [
        ("put", latencies.put),
        ("get", latencies.get),
        ("head", latencies.head),
        ("read_back", latencies.read_back),
        ("delete", latencies.delete),
        ("list", latencies.list),
    ];
    let measured = by_name.into_iter().filter(|(_, quantiles)| quantiles.count > 0);
    let warnings = drive.filesystem().warnings();
    EngineStats {
        chunks,
        live_bytes: accounts.live_bytes,
        dead_bytes: accounts.dead_bytes,
        free_bytes: accounts.free_bytes,
        punched_bytes: accounts.punched_bytes,
        load: DriveLoad {
            queued_bytes: load.queued_bytes,
            puts_waiting: load.puts_waiting as u64,
            reads_in_flight: load.reads_in_flight as u64,
            reads_waiting: load.reads_waiting as u64,
        },
        latencies: measured.map(|(name, quantiles)| (name.to_owned(), latency(quantiles))).collect(),
        scrub: scrub.map(progress),
        filesystem_warnings: warnings.into_iter().map(str::to_owned).collect(),
        damaged_chunks: drive.damaged_chunks(),
        damaged_at_start: report.recovery.damaged + report.recovery.unreadable,
    }
}

fn latency(quantiles: Quantiles) -> Latency {
    let micros = |duration: std::time::Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Latency {
        count: quantiles.count,
        p50_us: micros(quantiles.p50),
        p95_us: micros(quantiles.p95),
        p99_us: micros(quantiles.p99),
    }
}

fn progress(scrub: cairn_storage_node::ScrubProgress) -> ScrubProgress {
    let cairn_storage_node::ScrubProgress { pass, started: start_time, finished, after: _, chunks, bytes, damaged } =
        scrub;
    ScrubProgress {
        pass,
        started_ms: start_time.map_or(0, |start_time| start_time.as_millis()),
        finished,
        chunks,
        bytes,
        damaged,
    }
}
