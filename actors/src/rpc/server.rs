//! The receiving side of a request.

use std::time::Duration;

use umbel_core::ids::NodeId;

use super::{FleetRequest, FleetResponse, Rpc as _};
use crate::{fleet::LocalFleet, model::Refused, ports::BoxFuture, shard::Shard};

/// How long a question waits for a shard that has just come to this node and is being read. A shard of two thousand
/// devices is read in 20 ms; whoever waits longer asks again.
const READY_WITHIN: Duration = Duration::from_secs(1);

/// Answers another node, or this one. Takes its place in the order of its device at the first poll, unless the shard
/// has only just come here.
///
/// Boxed, so that the handlers of all requests are compiled once and not in each caller.
#[inline(never)]
pub(crate) fn serve(
    fleet: &LocalFleet,
    from: NodeId,
    request: FleetRequest,
) -> BoxFuture<'_, FleetResponse> {
    Box::pin(async move {
        let shard = request.target().shard(fleet);
        let readiness = match shard {
            Some(shard) => ready(shard).await,
            None => Ok(()),
        };
        let handled = match readiness {
            Ok(()) => request.handle(fleet, from).await,
            Err(why) => Err(why),
        };
        match handled {
            Ok(response) => response,
            Err(Refused::NotOwner) => {
                FleetResponse::NotOwner(shard.and_then(|shard| fleet.common.nodes.owner(shard.id)))
            },
            Err(why) => FleetResponse::Refused(why),
        }
    })
}

/// Waits a little for a shard that has just come to this node.
async fn ready(shard: &Shard) -> Result<(), Refused> {
    let Err(why) = shard.term() else {
        return Ok(());
    };
    if why != Refused::NotOwner || !shard.is_owned() {
        return Err(why);
    }
    let mut moves = shard.common.moves.subscribe();
    let recovered = async {
        while shard.term().is_err() {
            if moves.changed().await.is_err() {
                return;
            }
        }
    };
    match tokio::time::timeout(READY_WITHIN, recovered).await {
        Ok(()) | Err(_) => shard.term().map(|_term| ()),
    }
}
