//! Alert destinations, and the thresholds after which a protection of the data counts as lapsed (`docs/design/administration.md#the-verdict-and-alerts`). The state machine
//! only stores them.

use std::collections::BTreeMap;

use cairn_core::LogIndex;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::source::{RowError, RowSource};

pub const ALERTS_MAX: usize = 16;

/// The limit on the row's weight. The settings of an alert may include CA certificates.
pub const ALERT_SETTINGS_BYTES_MAX: usize = 64 << 10;

/// Absent until it is first changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AlertSettingsRow {
    /// The index of the last change.
    #[n(0)]
    pub changed: LogIndex,
    /// The format, the URL and the credentials of each alert, encrypted with the cluster secret.
    #[n(1)]
    pub alerts: BTreeMap<String, ByteVec>,
    /// The thresholds that an operator has set, in seconds, by the name of the protection.
    #[n(2)]
    pub thresholds: BTreeMap<String, u64>,
}

impl AlertSettingsRow {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Self, RowError> {
        Ok(Self::get(rows, &())?.unwrap_or_default())
    }
}

impl Row for AlertSettingsRow {
    const TABLE: Table = Table::AlertSettings;
    type Key = ();

    fn weight(&self) -> usize {
        let alerts = self.alerts.iter().map(|(name, settings)| name.len() + settings.len());
        32 + alerts.chain(self.thresholds.keys().map(String::len)).map(|bytes| bytes + 16).sum::<usize>()
    }

    cbor_row!();
}
