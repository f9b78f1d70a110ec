//! The receiving side of a request.

use std::time::Duration;

use umbel_core::{ids::NodeId, overload::Load};

use super::{FleetRequest, FleetResponse, Rpc as _};
use crate::{fleet::LocalFleet, model::Refused, ports::BoxFuture, shard::Shard};

/// Time that a request waits for a newly acquired shard to load, after which the caller retries.
/// Loading 2,000 devices takes 20 ms.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles a local or remote request. Its per-device order is fixed at the first poll, unless the
/// shard is still loading.
///
/// The future is boxed so that the handlers are compiled once and not in each caller.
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
            Ok(()) if is_shed(fleet, from, &request) => Err(Refused::Overloaded),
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

/// Other gateways do not know that this node is short of memory. Local requests were admitted by
/// their listener.
fn is_shed(fleet: &LocalFleet, from: NodeId, request: &FleetRequest) -> bool {
    matches!(request, FleetRequest::Shadow(_))
        && from != fleet.common.nodes.me()
        && fleet.common.config.shedder.rejects(Load::Requests)
}

/// Waits briefly for a newly acquired shard to load.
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
    match tokio::time::timeout(READY_TIMEOUT, recovered).await {
        Ok(()) | Err(_) => shard.term().map(|_term| ()),
    }
}
