//! The roles of two paired sites, and their transitions. docs/design/standby.md describes them, and a model test enumerates them.

use minicbor::{Decode, Encode};

/// A term above this limit is ignored, so that the other site cannot exhaust the term numbers.
const TERM_MAX: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, Hash, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SiteRole {
    /// The only role that accepts writes.
    #[n(0)]
    Primary,
    /// A primary that has stopped its writes for a planned switch.
    #[n(1)]
    Stopped,
    #[n(2)]
    Standby,
    /// A standby that has asked for a planned switch.
    #[n(3)]
    Candidate,
    /// A site that may have writes that the other site lacks. It waits for an operator.
    #[n(4)]
    Fenced,
}

impl SiteRole {
    pub fn sends(self) -> bool {
        matches!(self, Self::Primary | Self::Stopped)
    }

    pub fn receives(self) -> bool {
        matches!(self, Self::Standby | Self::Candidate)
    }
}

#[derive(Debug, Clone, Copy, Hash, PartialEq, Eq, Encode, Decode)]
pub struct RoleState {
    #[n(0)]
    pub role: SiteRole,
    #[n(1)]
    pub term: u64,
}

#[derive(Debug, Clone, Copy, Hash, PartialEq, Eq, Encode, Decode)]
pub enum RoleEvent {
    /// Any message from the other site. It may be old.
    #[n(0)]
    Peer(#[n(0)] RoleState),
    #[n(1)]
    Promote,
    #[n(2)]
    Force,
    #[n(3)]
    Follow,
    /// This site has received everything that the other site had while it was in the given state.
    #[n(4)]
    Equal(#[n(0)] RoleState),
    #[n(5)]
    Timeout,
    #[n(6)]
    TokenRefused,
}

impl RoleState {
    /// The next state, if the event changes it. A site creates either only odd terms or only even ones.
    pub fn after(self, event: RoleEvent, has_odd_terms: bool) -> Option<Self> {
        use SiteRole::{Candidate, Fenced, Primary, Standby, Stopped};
        let is_own_term = self.term.is_multiple_of(2) != has_odd_terms;
        let new_term = self.term.saturating_add(if is_own_term { 2 } else { 1 });
        let (role, term) = match (self.role, event) {
            (_, RoleEvent::Peer(peer)) if peer.term > self.term && peer.term <= TERM_MAX => {
                match (self.role, peer.role) {
                    (Primary | Stopped, Candidate) => (Stopped, peer.term),
                    (Primary | Stopped, Standby | Fenced) => (Primary, peer.term),
                    (Primary | Stopped | Fenced, Primary | Stopped) => (Fenced, peer.term),
                    (Standby | Candidate, Primary | Stopped) => (Standby, peer.term),
                    _ => return None,
                }
            }
            (_, RoleEvent::Peer(peer)) if peer.term == self.term => match (self.role, peer.role) {
                (Stopped, Primary) => (Standby, self.term),
                // Two primaries can share a term only after a rollback. The site that did not create the term yields.
                (Primary, Primary) if !is_own_term => (Fenced, self.term),
                _ => return None,
            },
            (Standby, RoleEvent::Promote) => (Candidate, new_term),
            (Candidate, RoleEvent::Equal(Self { role: Stopped, term })) if term == self.term => (Primary, term),
            (Candidate, RoleEvent::Timeout) => (Standby, new_term),
            (Candidate, RoleEvent::TokenRefused) => (Fenced, new_term),
            (Standby, RoleEvent::TokenRefused) => (Fenced, self.term),
            (Fenced, RoleEvent::Follow) => (Standby, self.term),
            (Stopped | Standby | Candidate | Fenced, RoleEvent::Force) => (Primary, new_term),
            _ => return None,
        };
        Some(Self { role, term })
    }
}
