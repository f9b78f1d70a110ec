//! Sends a request to the owners of many shards, and retries the shards that move.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{task::JoinSet, time::Instant};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::PeerError;

use super::{FleetRequest, FleetResponse, route::Route, server};
use crate::{model::Refused, ports::BoxFuture, router::Inner};

/// Retry delay for shards without an owner.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(50);

type Gathered = (Vec<FleetResponse>, Vec<ShardId>);

impl Inner {
    /// Returns the responses, and the shards for which no owner responded in time.
    #[inline(never)]
    pub(super) fn fan_out<'a>(
        self: &'a Arc<Self>,
        mut remaining_shards: Vec<ShardId>,
        request: &'a (dyn Fn(Vec<ShardId>) -> FleetRequest + Sync),
    ) -> BoxFuture<'a, Result<Gathered, Refused>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.timing.request_timeout;
            let mut responses = Vec::new();

            while !remaining_shards.is_empty() {
                let mut calls: JoinSet<(Vec<ShardId>, Result<FleetResponse, PeerError>)> =
                    JoinSet::new();
                let mut ownerless = Vec::new();
                for (node, shards) in self.group_by_owner(&remaining_shards, &mut ownerless) {
                    let request = request(shards.clone());
                    let timeout = deadline.saturating_duration_since(Instant::now());
                    if node == self.node_id {
                        let inner = Arc::clone(self);
                        calls.spawn(async move {
                            let response =
                                server::serve(&inner.fleet, inner.node_id, request).await;
                            (shards, Ok(response))
                        });
                    } else {
                        let call = self.call_peer(node, &request, timeout);
                        calls.spawn(async move { (shards, call.await) });
                    }
                }

                remaining_shards = ownerless;
                while let Some(call) = calls.join_next().await {
                    match call {
                        Ok((shards, Ok(FleetResponse::NotOwner(_)) | Err(_))) => {
                            remaining_shards.extend(shards);
                        },
                        Ok((_, Ok(FleetResponse::Refused(error)))) => return Err(error),
                        Ok((shards, Ok(response))) => {
                            // Otherwise requests would fail fast during the shard's next failover.
                            for shard in shards {
                                self.ownerless.mark_owned(shard);
                            }
                            responses.push(response);
                        },
                        Err(_panicked) => return Err(Refused::Unavailable),
                    }
                }
                if remaining_shards.is_empty() {
                    break;
                }

                let now = Instant::now();
                let should_fail_fast = remaining_shards.iter().any(|shard| {
                    let ownerless_since = self.ownerless.mark_ownerless(*shard, now);
                    now.duration_since(ownerless_since) >= self.timing.ownerless_timeout
                });
                if now >= deadline || should_fail_fast {
                    break;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }

            Ok((responses, remaining_shards))
        })
    }

    pub(crate) fn group_by_owner(
        &self,
        shards: &[ShardId],
        ownerless: &mut Vec<ShardId>,
    ) -> BTreeMap<NodeId, Vec<ShardId>> {
        let mut shards_by_owner: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for id in shards {
            let route = self
                .fleet
                .shard_by_id(*id)
                .map(|shard| self.find_route(&shard));
            match route {
                Some(Route::Local) => shards_by_owner.entry(self.node_id).or_default().push(*id),
                Some(Route::Remote(owner)) => {
                    shards_by_owner.entry(owner.node).or_default().push(*id);
                },
                Some(Route::Unavailable) | None => ownerless.push(*id),
            }
        }
        shards_by_owner
    }
}
