//! The gateway's side of one comparison with the owner of a shard: a summary, and all connections by name if that differs.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tracing::debug;
use umbel_core::{
    device::Disconnect,
    ids::{ClientId, NodeId, ShardId},
};
use umbel_storage::{PeerError, nodes::Owner};

use super::rpc::{CompareDigest, DigestMatches, Over, Resync};
use crate::{
    model::Refused,
    ports::EvictReason,
    router::Inner,
    rpc::{WireRequest, server},
};

/// Clients in one part of a comparison, or in one report: 40 bytes each.
pub(super) const PART: usize = 1_000;
/// One part of a comparison is answered within this, or the comparison begins again.
const PART_WITHIN: Duration = Duration::from_secs(5);

/// How a comparison goes about it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Manner {
    /// Something may be wrong that a summary does not show: all connections are named in any case.
    pub(crate) is_thorough: bool,
    /// The last one did not come to an end.
    pub(crate) has_failed: bool,
}

/// Says what this node holds of a shard, and ends what the owner calls over; true when all was said and taken.
pub(crate) async fn compare(
    inner: &Arc<Inner>,
    shard: ShardId,
    owner: Owner,
    manner: Manner,
) -> bool {
    let mut is_heard = !manner.has_failed;
    if !manner.is_thorough
        && let Some(summary) = summary(inner, shard, owner)
    {
        match ask(inner, owner.node, summary).await {
            Ok(Ok(DigestMatches(true))) => return true,
            Ok(Ok(DigestMatches(false))) => is_heard = true,
            // It has no word for it.
            Err(PeerError::Refused { .. }) => {},
            Ok(_) | Err(_) => return false,
        }
    }
    let round = inner.numbers.fetch_add(1, Ordering::Relaxed);
    let empty = || Resync {
        shard,
        term: owner.term,
        boot: inner.boot,
        round,
        is_first: true,
        is_last: false,
        connected: Vec::new(),
        opening: Vec::new(),
        ended: Vec::new(),
    };
    // A new owner refuses while it reads its shard. Lists that all gateways send again and again would keep it from that.
    if !is_heard && !compare_part(inner, owner.node, empty()).await {
        return false;
    }
    let mut held = inner.gateway.held(shard);
    let mut connected = held.connected.chunks(PART);
    let mut ended = held.ended.chunks(PART);
    let parts = connected.len().max(ended.len()).max(1);
    for index in 0..parts {
        let part = Resync {
            is_first: index == 0,
            is_last: index + 1 == parts,
            connected: connected.next().unwrap_or_default().to_vec(),
            opening: std::mem::take(&mut held.opening),
            ended: ended.next().unwrap_or_default().to_vec(),
            ..empty()
        };
        if !compare_part(inner, owner.node, part).await {
            return false;
        }
    }
    true
}

/// The summary of a shard, if all nodes know what that is and it fits one part.
fn summary(inner: &Inner, shard: ShardId, owner: Owner) -> Option<Box<CompareDigest>> {
    if !inner.supports::<Box<CompareDigest>>() {
        return None;
    }
    let (open, unsettled) = inner.gateway.summary(shard);
    (unsettled.len() <= PART).then(|| {
        Box::new(CompareDigest {
            shard,
            term: owner.term,
            boot: inner.boot,
            open,
            unsettled,
        })
    })
}

async fn ask<R: WireRequest>(
    inner: &Inner,
    owner: NodeId,
    request: R,
) -> Result<Result<R::Reply, Refused>, PeerError> {
    if owner == inner.me {
        let response = server::serve(&inner.fleet, inner.me, request.into_request());
        return Ok(response.await.into_reply::<R>());
    }
    let response = inner.call_node(owner, request, PART_WITHIN).await;
    response.inspect_err(|why| debug!(error = %why, "cannot send a reconciliation request"))
}

/// Says one part to an owner; true when it was taken.
async fn compare_part(inner: &Arc<Inner>, owner: NodeId, part: Resync) -> bool {
    let (shard, ends) = (part.shard, part.ended.clone());
    let response = ask(inner, owner, Box::new(part)).await;
    let Ok(Ok(resynced)) = response else {
        debug!(%shard, ?response, "the owner did not reconcile connections");
        return false;
    };
    settle(inner, shard, &ends, &resynced.recorded);
    for over in &resynced.over {
        end(inner, shard, over);
    }
    !resynced.is_incomplete
}

/// Ends a connection that its owner calls over.
fn end(inner: &Inner, shard: ShardId, over: &Over) {
    if !inner.gateway.holds(shard, &over.client, over.epoch) {
        return;
    }
    let reason = if over.by_newer {
        EvictReason::TakenOver
    } else {
        EvictReason::Administrative
    };
    // Its owner knows of its end; if it is still to come here, it means nothing.
    inner.gateway.forget(shard, &over.client, over.epoch);
    let outbox = &inner.fleet.common.outbox;
    outbox.evict(&over.client, over.epoch, inner.me, reason);
}

/// Forgets the ends that an owner has recorded.
pub(crate) fn settle(
    inner: &Inner,
    shard: ShardId,
    ends: &[(ClientId, Disconnect)],
    recorded: &[ClientId],
) {
    let recorded: BTreeSet<_> = recorded.iter().collect();
    for (client, end) in ends {
        if recorded.contains(client) {
            inner.gateway.recorded(shard, client, end.epoch);
        }
    }
}
