//! What one node has found damaged, told to the node that repairs.

use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, Class, Pool, ServiceId};
use cairn_core::{LogIndex, NodeId, StripeId, WriteId};
use cairn_repair::Leadership;
use cairn_repair::damage::{Found, Position};

use crate::admin::status::forwarding::Telling;
use crate::peers::rpc::DAMAGED;

/// How long the other node is given. It only takes note.
const PATIENCE: Duration = Duration::from_secs(5);

/// A chunk as it is told: which stripe and position, which write, and the index by which the log named it.
type Told = (StripeId, u8, WriteId, LogIndex);

/// Tells it; whether it has taken note.
pub async fn tell(pool: &Pool, node: NodeId, damaged: &[(Position, Found)]) -> bool {
    let told = damaged.iter().map(|&((stripe, position), found)| (stripe, position, found.write, found.index));
    let told = minicbor::to_vec(told.collect::<Vec<Told>>()).expect("encoding into memory does not fail");
    let call = Call::new(ServiceId::CONTROL, DAMAGED, told);
    // An earlier release does not understand, and is told again until a later one leads.
    match pool.call(node, Class::Control, call, PATIENCE).await {
        Ok(_) => true,
        Err(error) => {
            let positions = damaged.len();
            tracing::warn!(%node, %error, positions, "the node that repairs does not hear what is damaged");
            false
        }
    }
}

/// The answering end. Who has told has read it back on the device; whoever does not repair says so, and has not taken note.
pub fn answer(telling: &Telling, told: &[u8]) -> Result<Reply, Failure> {
    let damaged: Vec<Told> = minicbor::decode(told).map_err(|_| Declined::NotUnderstood)?;
    let admin = telling.admin()?;
    if admin.meter.leadership() != Leadership::Leading {
        return Err(Declined::NotReady.into());
    }
    for (stripe, position, write, index) in damaged {
        if !admin.damage.note((stripe, position), Found { write, index }) {
            return Err(Declined::Busy.into());
        }
    }
    Ok(Reply::head(Bytes::new()))
}
