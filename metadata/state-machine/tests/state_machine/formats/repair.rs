//! Examples of repair commands, repair settings, background jobs and the quarantine.

use cairn_core::{LogIndex, SessionId};
use cairn_state_machine::operation::{Operation, RepairCommand};
use cairn_state_machine::rows::background::{JobCursorRow, PausedJobsRow};
use cairn_state_machine::rows::quarantine::{EndedSessionRow, EndedSessionSlotRow, QuarantineRow};
use cairn_state_machine::rows::repair::RepairSettingsRow;

use super::{Examples, write};

pub(super) fn rows(on: &mut impl Examples) {
    let settings = RepairSettingsRow {
        paused: true,
        bytes_per_second: Some(50 << 20),
        ignore_client_load: true,
        rebalance: Some(LogIndex(70)),
        scan_requested: Some(LogIndex(71)),
    };
    on.row("repair_settings", &(), settings);
    on.row("repair_default_settings", &(), RepairSettingsRow::default());
    on.row("paused_jobs", &(), PausedJobsRow { names: vec!["expiration".into()] });
    on.row("job_cursor", &"expiration".to_owned(), JobCursorRow { cursor: vec![1, 2].into() });
    let ended = EndedSessionRow { registered: LogIndex(4), settled_below: 12, unseen_from: 1 << 24 };
    on.row("ended_session", &SessionId(5), ended);
    on.row("ended_session_slot", &7, EndedSessionSlotRow { session: SessionId(5) });
    on.row("quarantine", &(), QuarantineRow { next_slot: 8, rollback_before: LogIndex(70) });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let throttle =
        |bytes_per_second, ignore_client_load| RepairCommand::Throttle { bytes_per_second, ignore_client_load };
    let commands = [
        ("repair_pause", RepairCommand::Pause(true)),
        ("repair_throttle", throttle(Some(50 << 20), false)),
        ("repair_unbounded", throttle(None, true)),
        ("repair_run", RepairCommand::Run),
        ("rebalance", RepairCommand::Rebalance),
        ("rebalance_stop", RepairCommand::StopRebalancing(None)),
        ("rebalance_done", RepairCommand::StopRebalancing(Some(LogIndex(70)))),
    ];
    let quarantine =
        [("suspect_rollback", Operation::SuspectRollback), ("purge_quarantine", Operation::PurgeQuarantine(write(3)))];
    let jobs = [
        ("pause_job", Operation::PauseJob("expiration".into(), true)),
        ("save_job_cursor", Operation::SaveJobCursor("expiration".into(), vec![1, 2].into())),
    ];
    commands
        .into_iter()
        .map(|(name, command)| (name, Operation::ControlRepair(command)))
        .chain(quarantine)
        .chain(jobs)
        .collect()
}
