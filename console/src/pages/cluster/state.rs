//! The state in which the map shows a node or a drive.
//!
//! ```text
//! alive -> unreachable -> suspect -> dead -> lost (its drives are being rebuilt) -> rebuilt
//! ```

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::status::{DriveCapacity, Fullness};
use maud::{Markup, Render, html};

use crate::ui::{self, Tone, icon};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    pub label: &'static str,
    pub tone: Tone,
    pub symbol: &'static str,
    pub meaning: &'static str,
}

const fn state(label: &'static str, tone: Tone, symbol: &'static str, meaning: &'static str) -> State {
    State { label, tone, symbol, meaning }
}

impl State {
    pub const ALIVE: Self = state("Alive", Tone::Good, "circle-check", "The node is running.");
    const NOT_READY: Self = state("Not ready", Tone::Warning, "clock", "The node is starting or stopping.");
    const DIVERGED: Self =
        state("Diverged", Tone::Danger, "triangle-alert", "The node has other metadata than the rest.");
    const HALTED: Self = state("Halted", Tone::Danger, "octagon-alert", "The node cannot apply a log entry.");
    const UNREACHABLE: Self = state("Unreachable", Tone::Warning, "unplug", "The node did not respond to a probe.");
    const SUSPECT: Self = state("Suspect", Tone::Warning, "circle-help", "The node's heartbeats have stopped.");
    const DEAD: Self = state("Dead", Tone::Danger, "power-off", "The node is down. Its drives are not lost yet.");

    pub const ACTIVE: Self = state("Active", Tone::Good, "hard-drive", "The drive receives new data.");
    const NEARLY_FULL: Self = state("Nearly full", Tone::Warning, "gauge", "Space is low. Writes are accepted.");
    const FULL: Self = state("Full", Tone::Danger, "ban", "The drive has no space for new data.");
    const DAMAGED: Self =
        state("Damaged", Tone::Warning, "triangle-alert", "The drive has returned errors or damaged chunks.");
    const DRAINING: Self = state("Draining", Tone::Info, "move-right", "Its data is moving to other drives.");
    const OFFLINE: Self = state("Offline", Tone::Warning, "cloud-off", "The drive's node does not respond.");
    const FAILED: Self = state("Failed", Tone::Danger, "octagon-alert", "The drive does not accept writes.");
    pub const LOST: Self = state("Lost", Tone::Danger, "x", "Its data must be rebuilt on other drives.");
    pub const REBUILT: Self = state("Rebuilt", Tone::Warning, "power-off", "It is lost, and no data depends on it.");

    pub const OF_NODES: [Self; 5] = [Self::ALIVE, Self::NOT_READY, Self::UNREACHABLE, Self::SUSPECT, Self::DEAD];
    pub const OF_DRIVES: [Self; 9] = [
        Self::ACTIVE,
        Self::NEARLY_FULL,
        Self::FULL,
        Self::DAMAGED,
        Self::DRAINING,
        Self::OFFLINE,
        Self::FAILED,
        Self::LOST,
        Self::REBUILT,
    ];

    pub fn of_node(node: &Node, drives: &[&Drive]) -> Self {
        let is_lost = !drives.is_empty() && drives.iter().all(|drive| drive.state == DriveState::Lost);
        match node.liveness {
            _ if node.diverged.is_some() => Self::DIVERGED,
            _ if node.halted_at.is_some() => Self::HALTED,
            Liveness::Alive => Self::ALIVE,
            Liveness::NotReady => Self::NOT_READY,
            _ if is_lost && drives.iter().all(|drive| drive.chunks == 0) => Self::REBUILT,
            _ if is_lost => Self::LOST,
            Liveness::Unreachable => Self::UNREACHABLE,
            Liveness::Suspect => Self::SUSPECT,
            Liveness::Dead => Self::DEAD,
        }
    }

    pub fn of_drive(drive: &Drive, node: &Node, capacity: Option<&DriveCapacity>) -> Self {
        let fullness = capacity.map(|capacity| capacity.state);
        match drive.state {
            DriveState::Lost | DriveState::Removed if drive.chunks == 0 => Self::REBUILT,
            DriveState::Lost | DriveState::Removed => Self::LOST,
            _ if !node.is_alive() => Self::OFFLINE,
            DriveState::Draining => Self::DRAINING,
            _ if drive.out_of_space || fullness == Some(Fullness::Full) => Self::FULL,
            _ if drive.problem.is_some() => Self::FAILED,
            _ if drive.errors + drive.checksum_errors() > 0 => Self::DAMAGED,
            _ if fullness == Some(Fullness::NearlyFull) => Self::NEARLY_FULL,
            DriveState::Active => Self::ACTIVE,
        }
    }
}

impl Render for State {
    fn render(&self) -> Markup {
        ui::badge(self.tone, html! { (icon(self.symbol)) (self.label) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_node_is_rebuilt_only_when_no_chunk_depends_on_it() {
        let label = |liveness, state, chunks| {
            let drives =
                [&Drive { state: DriveState::Lost, ..Drive::default() }, &Drive { state, chunks, ..Drive::default() }];
            State::of_node(&Node { liveness, ..Node::default() }, &drives).label
        };
        assert_eq!(label(Liveness::Suspect, DriveState::Active, 1), "Suspect");
        assert_eq!(label(Liveness::Dead, DriveState::Active, 0), "Dead");
        assert_eq!(label(Liveness::Dead, DriveState::Lost, 1), "Lost");
        assert_eq!(label(Liveness::Dead, DriveState::Lost, 0), "Rebuilt");
        assert_eq!(label(Liveness::Alive, DriveState::Lost, 0), "Alive");
    }
}
