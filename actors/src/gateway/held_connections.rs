//! The gateway's side of the stale-connection check: does it hold the connection that is recorded with it?
//!
//! A connect is committed by the owner, and the gateway that asked for it may never hear of that: it gave up, its lease
//! ran out, the answer was lost. What is recorded then is a connection that nobody has, and its client is told to come
//! again. If it did so by taking that connection over, everybody would hear that it was thrown out, and get its will.
//! So the owner asks first, and a gateway that gave a connect up has it looked at ([`ReviewConnects`]).

use std::{collections::HashSet, time::Duration};

use tokio::time::Instant;
use tracing::debug;
use umbel_core::ids::{ClientId, SessionEpoch, ShardId};

use super::rpc::{GetConnectionState, Hold, ReviewConnects};
use crate::{
    bookkeeping::{incarnations::Life, wills::WillId},
    ports::BoxFuture,
    router::Inner,
    shard::gateways::Gateways,
};

/// A gateway says within this what it holds: a look into a table. A connect waits for it, and is given up itself after
/// twice as long ([`crate::router::Timing::deadline`]).
const ASK_WITHIN: Duration = Duration::from_secs(1);

impl Gateways for Inner {
    fn held_here<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, Hold> {
        Box::pin(async move {
            let shard = self.fleet.shard(client).id;
            let hold = self.gateway.hold(shard, client, epoch);
            if hold != Hold::Held {
                return hold;
            }
            // Who says goodbye and is back at once was not thrown out, though its goodbye may not have been read yet.
            self.fleet.common.outbox.catch_up(client, epoch).await;
            self.gateway.hold(shard, client, epoch)
        })
    }

    fn ask_holder<'a>(
        &'a self,
        life: Life,
        client: &'a ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'a, Option<Hold>> {
        Box::pin(async move {
            if life.node == self.me {
                return Some(self.held_here(client, epoch).await);
            }
            if !life.is_known() {
                return Some(Hold::Held);
            }
            let request = GetConnectionState {
                client: client.clone(),
                epoch,
            };
            match self.call_node(life.node, request, ASK_WITHIN).await {
                Ok(Ok(hold)) => Some(hold),
                Ok(Err(why)) => {
                    debug!(%client, error = %why, "a gateway rejected a connection query");
                    None
                },
                Err(why) => {
                    debug!(%client, error = %why, "cannot query a gateway's connection");
                    None
                },
            }
        })
    }

    fn published_elsewhere(&self, wills: Vec<WillId>) -> BoxFuture<'_, HashSet<WillId>> {
        Box::pin(self.ask_all_for_wills(wills))
    }
}

/// Has connects looked at that this node gave up.
pub(crate) async fn review(inner: &Inner, shard: ShardId, clients: Vec<ClientId>) {
    let asked = (Instant::now(), inner.timing.sure_after);
    let request = ReviewConnects { shard, clients };
    if let Ok(settled) = inner.call(request).await {
        for client in settled {
            inner.gateway.reviewed(shard, &client, asked);
        }
    }
}
