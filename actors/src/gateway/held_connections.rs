//! Gateway side of the stale-connection check, which verifies that a gateway holds the connection
//! recorded for it.
//!
//! The owner may commit a connect without the gateway learning of it, after a timeout, a lease
//! expiry or a lost response. The record then names a connection that does not exist, and the
//! client is told to reconnect. Treating that reconnect as a takeover would publish a false
//! takeover event and the client's will. The owner therefore queries the gateway first, and a
//! gateway requests a review of each connect it abandons ([`ReviewConnects`]).

use std::{collections::HashSet, time::Duration};

use tokio::time::Instant;
use tracing::debug;
use umbel_core::ids::{ClientId, SessionEpoch, ShardId};

use super::rpc::{GetConnectionState, HoldStatus, ReviewConnects};
use crate::{
    bookkeeping::{incarnations::Incarnation, wills::WillId},
    ports::BoxFuture,
    router::{FleetRouter, Inner},
    shard::gateways::Gateways,
};

/// Timeout of a connection query, which is only a table lookup. A connect waits for the query and
/// has twice this timeout ([`crate::router::Timing::request_timeout`]).
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl Gateways for Inner {
    fn is_bridge_connected(&self, publisher: &ClientId) -> Option<bool> {
        self.fleet
            .common
            .sinks
            .get()?
            .is_bridge_connected(publisher)
    }

    fn local_hold_status<'a>(
        &'a self,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, HoldStatus> {
        Box::pin(async move {
            let shard = self.fleet.shard(client).id;
            let status = self.gateway.hold_status(shard, client, epoch);
            if status == HoldStatus::NotHeld && self.gateway.is_abandoned(shard, client) {
                return HoldStatus::NeverAccepted;
            }
            if status != HoldStatus::Held {
                return status;
            }

            // A client that disconnects and reconnects at once is not a takeover, but its
            // DISCONNECT may still be unread.
            self.fleet.common.outbox.catch_up(client, epoch).await;
            self.gateway.hold_status(shard, client, epoch)
        })
    }

    fn query_hold_status<'a>(
        &'a self,
        incarnation: Incarnation,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, Option<HoldStatus>> {
        Box::pin(async move {
            if incarnation.node == self.node_id {
                return Some(self.local_hold_status(client, epoch).await);
            }
            if !incarnation.is_known() {
                return Some(HoldStatus::Held);
            }

            let request = GetConnectionState {
                client: client.clone(),
                epoch,
            };
            let timeout = self.fleet.common.config.timeout_scale.apply(QUERY_TIMEOUT);
            match self.call_node(incarnation.node, request, timeout).await {
                Ok(Ok(status)) => Some(status),
                Ok(Err(error)) => {
                    debug!(%client, error = %error, "a gateway rejected a connection query");
                    None
                },
                Err(error) => {
                    debug!(%client, error = %error, "cannot query a gateway's connection");
                    None
                },
            }
        })
    }

    fn published_elsewhere(&self, wills: Vec<WillId>) -> BoxFuture<'_, HashSet<WillId>> {
        Box::pin(self.query_published_wills(wills))
    }
}

impl FleetRouter {
    /// Reports an opened session whose client got no CONNACK, so that the owner discards its will.
    pub async fn abandon_connect(&self, client: &ClientId, epoch: SessionEpoch) {
        let inner = &self.0;
        let shard = inner.fleet.shard(client).id;
        let is_tracked = inner
            .gateway
            .begin_connect(shard, client)
            .abandon(Instant::now());
        if is_tracked {
            inner.gateway.remove_connection(shard, client, epoch);
            request_connect_review(inner, shard, vec![client.clone()]).await;
        }
    }
}

/// Asks the owner to review connects that this node abandoned.
pub(crate) async fn request_connect_review(inner: &Inner, shard: ShardId, clients: Vec<ClientId>) {
    let requested_at = Instant::now();
    let abandon_expiry = inner.timing.abandon_expiry;
    let request = ReviewConnects { shard, clients };
    if let Ok(reviewed) = inner.call(request).await {
        for client in reviewed {
            inner
                .gateway
                .mark_reviewed(shard, &client, requested_at, abandon_expiry);
        }
    }
}
