//! A dedicated connection that delivers calls in order, as Raft log replication requires.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::connection::{CallOutcome, Connection};
use super::pool::Pool;
use crate::call::{Call, CallError, CallResponse, ConnectError, Target};
use crate::class::Class;
use crate::outbound::check_lengths;

/// An ordered channel to one peer. Each call waits for the response to the previous one.
///
/// After a connection is lost, the next call opens a new one. Ordering holds only from that point: the lost call may
/// still take effect later (see [`CallError::may_have_happened`]).
#[derive(Debug)]
pub struct Lane {
    pool: Arc<Pool>,
    target: Target,
    class: Class,
    connection: Mutex<Option<Connection>>,
}

impl Lane {
    pub(super) fn new(pool: Arc<Pool>, target: Target, class: Class) -> Self {
        Self { pool, target, class, connection: Mutex::default() }
    }

    /// Sends the call after all earlier calls on this lane have completed.
    pub async fn call(&self, call: Call, timeout: Duration) -> Result<CallResponse, CallError> {
        check_lengths(&call.head, &call.body)?;
        let deadline = Instant::now() + timeout;
        // Tokio's mutex is FIFO, which preserves the order of calls.
        let held = timeout_at(deadline, self.connection.lock()).await;
        let mut held = held.map_err(|_| CallError::PoolExhausted(self.target))?;
        let mut call = call;
        loop {
            let connection = match held.take() {
                Some(connection) if connection.is_usable() => connection,
                _ => self.pool.connect(self.target, self.class, deadline).await?,
            };
            match connection.call(call, deadline).await? {
                CallOutcome::Completed(response, connection) => {
                    *held = connection;
                    return Ok(response);
                }
                CallOutcome::Unsent(unsent) if Instant::now() < deadline => call = unsent,
                CallOutcome::Unsent(_) => {
                    return Err(CallError::Unreachable(
                        self.target,
                        ConnectError::Other("every connection closed before the request could be sent".into()),
                    ));
                }
            }
        }
    }
}
