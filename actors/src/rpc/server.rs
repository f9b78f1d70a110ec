//! The receiving side of a request.

use std::time::Duration;

use tracing::{Instrument as _, debug};
use umbel_core::{
    ids::{ClientId, NodeId},
    overload::Load,
};

use super::{FleetRequest, FleetResponse, Rpc as _, Target, context::rpc_span};
use crate::{
    caller::LOG_TARGET, certificates::rpc::CertificateRequest, fleet::LocalFleet, model::Refused,
    ports::BoxFuture, shard::Shard,
};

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
    let span = rpc_span(&request);
    let response = Box::pin(async move {
        let shard = request.target().shard(fleet);
        let readiness = match shard {
            Some(shard) => wait_until_ready(shard, &request).await,
            None => Ok(()),
        };

        let result = match readiness {
            Ok(()) if is_shed(fleet, from, &request) => Err(Refused::Overloaded),
            Ok(()) => request.handle(fleet, from).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => response,
            Err(Refused::NotOwner) => {
                FleetResponse::NotOwner(shard.and_then(|shard| fleet.common.nodes.owner(shard.id)))
            },
            Err(error) => FleetResponse::Refused(error),
        }
    });

    if span.is_none() {
        return response;
    }
    span.in_scope(|| debug!(target: LOG_TARGET, gateway = from.0, "serving the request"));
    Box::pin(response.instrument(span))
}

/// Other gateways do not know that this node is short of memory. Local requests were admitted by
/// their listener. A retry may have been applied, so its gateway needs the outcome.
fn is_shed(fleet: &LocalFleet, from: NodeId, request: &FleetRequest) -> bool {
    matches!(request, FleetRequest::Shadow(shadow) if !shadow.call.is_retry)
        && from != fleet.common.nodes.me()
        && fleet.common.config.shedder.rejects(Load::Requests)
}

/// Returns the client of a request that needs no other client's state.
fn single_client(request: &FleetRequest) -> Option<ClientId> {
    use FleetRequest::{Client, Connect, Heartbeats, Shadow, Streams};
    match (request, request.target()) {
        (Connect(_) | Shadow(_) | Client(_) | Heartbeats(_) | Streams(_), Target::Key(key)) => {
            ClientId::parse(&key).ok()
        },
        _ => None,
    }
}

/// A connect needs this lookup, which reads only a stored row.
fn is_certificate_lookup(request: &FleetRequest) -> bool {
    matches!(request, FleetRequest::Certificates(request) if matches!(**request, CertificateRequest::Get(_)))
}

/// Waits briefly until a newly acquired shard has loaded what the request needs.
async fn wait_until_ready(shard: &Shard, request: &FleetRequest) -> Result<(), Refused> {
    if shard.is_recovered(shard.owned_term()?) || is_certificate_lookup(request) {
        return Ok(());
    }
    if matches!(request, FleetRequest::Resync(_)) {
        // Connects would overtake the waiting list, and the sweep would then mark them as lost.
        return Err(Refused::NotOwner);
    }

    let client = single_client(request);
    let serving_term = || {
        client
            .as_ref()
            .map_or_else(|| shard.term(), |client| shard.term_for(client))
    };
    let loaded = async {
        loop {
            let progress = shard.loading.progress.notified();
            if serving_term().is_ok() {
                return;
            }
            if let Some(client) = &client {
                shard.loading.request(client);
            }
            progress.await;
        }
    };

    let _elapsed = tokio::time::timeout(READY_TIMEOUT, loaded).await;
    serving_term().map(drop)
}
