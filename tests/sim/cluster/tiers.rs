//! Keeps moving the workload's objects between two storage classes, of which one is on half of the drives. The workload's own checks
//! show that no object changes or becomes unreadable.

use std::rc::Rc;
use std::time::Duration;

use cairn_core::{BucketName, Clock, WallTime};
use cairn_metadata::query;
use cairn_repair::scan::drive_states;
use cairn_repair::status::jobs::RepairJobKind;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::lifecycle::{LifecycleFilter, LifecycleRule, Transition, TransitionTime};
use cairn_state_machine::rows::profile::ProfileId;
use tokio::time::{sleep, timeout};

use super::machine::{Machine, RunningNode};
use super::trace::Trace;
use super::workload::{BUCKET, REQUEST_TIMEOUT};

const PAUSE: Duration = Duration::from_secs(3);

/// Runs until it is dropped. A turn that fails is skipped.
pub async fn run(machines: &[Rc<Machine>], trace: &Trace) {
    for (machine, class) in machines.iter().cycle().zip(["COLD", "STANDARD"].into_iter().cycle()) {
        if let Some(running) = machine.running() {
            tokio::select! {
                biased;
                () = running.power.wait_until_off() => {}
                done = timeout(REQUEST_TIMEOUT, Box::pin(turn(&running, class))) => trace.note(&format!("tiers: to {class}: {done:?}")),
            }
        }
        sleep(PAUSE).await;
        let jobs = machines.iter().filter_map(|it| Some(it.running()?.repair.jobs().all(it.clock.elapsed()))).flatten();
        for job in jobs.filter(|job| job.kind == RepairJobKind::Transition) {
            trace.note(&format!("tiers: {} versions have moved; waiting: {:?}", job.chunks_done, job.blocked_by));
        }
    }
}

async fn turn(running: &RunningNode, class: &str) -> Option<()> {
    let view = running.log.read().await.ok()?;
    let (id, _) = query::bucket_by_name(&view, &BucketName::new(BUCKET).unwrap()).ok()??;
    let (hdd, geometry) = (|| Some("hdd".to_owned()), "2+2".parse().unwrap());
    let drives = drive_states(&view).ok()?.into_keys().step_by(2);
    drop(view);
    let changes = drives.map(|drive| ProfileChange::SetDriveClass { drive, drive_class: hdd() }).chain([
        ProfileChange::Put {
            id: ProfileId(9),
            class: "COLD".into(),
            geometry,
            from: None,
            allow_lower_redundancy: false,
        },
        ProfileChange::SetDrives { class: "COLD".into(), drive_class: hdd() },
    ]);
    let config = BucketConfig::Lifecycle(vec![LifecycleRule {
        id: class.into(),
        enabled: true,
        filter: LifecycleFilter::default(),
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions: Some(vec![Transition {
            class: class.into(),
            time: TransitionTime::Date(WallTime(0)),
            bytes_min: 0,
        }]),
    }]);
    let operations = changes.map(Operation::Profile).chain([Operation::PutBucketConfig { id, config }]);
    running.log.propose(operations.collect()).await.ok()?;
    // Some pauses interrupt a walk.
    for paused in [true, false] {
        sleep(PAUSE / 8).await;
        running.log.propose(vec![Operation::PauseJob("transition".into(), paused)]).await.ok()?;
    }
    Some(())
}
