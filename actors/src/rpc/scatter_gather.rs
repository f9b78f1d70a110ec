//! Sends a request to the owners of many shards, and retries the shards that move.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{task::JoinSet, time::Instant};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::PeerError;

use super::{FleetRequest, FleetResponse, route::Way, server};
use crate::{model::Refused, ports::BoxFuture, router::Inner};

/// Between two looks at shards that nobody serves.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

type Gathered = (Vec<FleetResponse>, Vec<ShardId>);

impl Inner {
    /// Returns the responses, and the shards for which no owner responded in time.
    #[inline(never)]
    pub(super) fn fan_out<'a>(
        self: &'a Arc<Self>,
        mut left: Vec<ShardId>,
        request: &'a (dyn Fn(Vec<ShardId>) -> FleetRequest + Sync),
    ) -> BoxFuture<'a, Result<Gathered, Refused>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.timing.deadline;
            let mut responses = Vec::new();
            while !left.is_empty() {
                let mut asked: JoinSet<(Vec<ShardId>, Result<FleetResponse, PeerError>)> =
                    JoinSet::new();
                let mut nowhere = Vec::new();
                for (node, shards) in self.by_owner(&left, &mut nowhere) {
                    let request = request(shards.clone());
                    let within = deadline.saturating_duration_since(Instant::now());
                    if node == self.me {
                        let inner = Arc::clone(self);
                        asked.spawn(async move {
                            let response = server::serve(&inner.fleet, inner.me, request).await;
                            (shards, Ok(response))
                        });
                    } else {
                        let told = self.peers.ask(node, &request, within);
                        asked.spawn(async move { (shards, told.await) });
                    }
                }
                left = nowhere;
                while let Some(told) = asked.join_next().await {
                    match told {
                        Ok((shards, Ok(FleetResponse::NotOwner(_)) | Err(_))) => {
                            left.extend(shards)
                        },
                        Ok((_, Ok(FleetResponse::Refused(why)))) => return Err(why),
                        Ok((shards, Ok(response))) => {
                            // Or the next change of its owner would not be waited for.
                            for shard in shards {
                                self.orphans.found(shard);
                            }
                            responses.push(response);
                        },
                        Err(_panicked) => return Err(Refused::Unavailable),
                    }
                }
                if left.is_empty() {
                    break;
                }
                let now = Instant::now();
                let is_hopeless = left.iter().any(|shard| {
                    let since = self.orphans.missed(*shard, now);
                    now.duration_since(since) >= self.timing.nobody_within
                });
                if now >= deadline || is_hopeless {
                    break;
                }
                tokio::time::sleep(PAUSE).await;
            }
            Ok((responses, left))
        })
    }

    fn by_owner(
        &self,
        shards: &[ShardId],
        nowhere: &mut Vec<ShardId>,
    ) -> BTreeMap<NodeId, Vec<ShardId>> {
        let mut owners: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
        for id in shards {
            let way = self.fleet.numbered(*id).map(|shard| self.way(&shard));
            match way {
                Some(Way::Here) => owners.entry(self.me).or_default().push(*id),
                Some(Way::There(owner)) => owners.entry(owner.node).or_default().push(*id),
                Some(Way::Nowhere) | None => nowhere.push(*id),
            }
        }
        owners
    }
}
