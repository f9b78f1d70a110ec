//! Deduplicates retried commands from other nodes.
//!
//! A row holds the request ID and the outcome. It is part of the command's log entry, so it exists
//! exactly if the command was applied, also on the next owner. Local commands need no row, because
//! their caller dies with the owner. Rows expire after [`RETENTION`].

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Effect, Opened, RecordWrite, Reply},
    ids::{NodeId, ShardId, Term},
    shadow::{Shadow, Verb},
    time::{Tick, Timestamp},
};
use umbel_storage::{
    codec,
    ledger::{Ledger, ProposeError},
    table::{Table, Write},
};

use crate::{model::Refused, records::Rows, rpc::RequestId, shard::Shard};

/// Retention of a row. A gateway retries for two seconds, and its last attempt may be queued for
/// two more. Ten seconds is ample and costs 1 MB at 1,000 remote commands per second.
pub(crate) const RETENTION: Duration = Duration::from_secs(10);
/// Rows removed by one log entry.
const PRUNED_MAX: usize = 2_048;
/// Log entries per maintenance tick. Removes 130,000 rows per second, more than a shard can write.
const PRUNE_ENTRIES_MAX: usize = 16;
/// Expired rows wait this long for others, unless there are [`PRUNED_MIN`]. Otherwise, at low rates,
/// each command would cost a second log entry.
const PRUNE_DELAY: Duration = Duration::from_secs(5);
const PRUNED_MIN: usize = 256;
/// Rows read at once.
const PAGE: usize = 1_000;
/// Format of a row.
const FORMAT: u8 = 1;

/// A command's result. Together with the command, it is enough to rebuild the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Opened(Opened),
    Shadow {
        version: u64,
        at: Timestamp,
    },
    Edited,
    Deleted,
    /// Rejected for a version that the shadow had not reached. Since 0.4.
    Conflict,
}

/// In-memory index of the applied request IDs.
#[derive(Default)]
pub(crate) struct DedupIndex(Mutex<DedupState>);

#[derive(Default)]
struct DedupState {
    /// Number of IDs in all shards of the node. They share one limit, so a busy shard has no lower
    /// rate limit than the node.
    node_total: Arc<AtomicUsize>,
    /// `true` once this owner has published the command's effects.
    published: HashMap<RequestId, bool>,
    expiry_queue: VecDeque<(Tick, RequestId)>,
}

impl DedupIndex {
    pub(crate) fn new(node_total: Arc<AtomicUsize>) -> Self {
        Self(Mutex::new(DedupState {
            node_total,
            ..DedupState::default()
        }))
    }

    pub(crate) fn contains(&self, id: &RequestId) -> bool {
        self.0.lock().published.contains_key(id)
    }

    pub(crate) fn is_published(&self, id: &RequestId) -> bool {
        self.0.lock().published.get(id).copied().unwrap_or(false)
    }

    pub(crate) fn set_published(&self, id: &RequestId) {
        if let Some(is_published) = self.0.lock().published.get_mut(id) {
            *is_published = true;
        }
    }

    /// Records a committed command.
    pub(crate) fn insert(&self, id: RequestId, now: Tick) {
        let mut state = self.0.lock();
        if state.published.insert(id, false).is_none() {
            state.expiry_queue.push_back((now, id));
            state.node_total.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        state
            .node_total
            .fetch_sub(state.published.len(), Ordering::Relaxed);
        state.published = HashMap::new();
        state.expiry_queue = VecDeque::new();
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().published.len()
    }

    /// Removes and returns the expired IDs, once they are worth a log entry.
    fn take_expired(&self, now: Tick) -> Vec<RequestId> {
        let mut state = self.0.lock();
        let mut expired = Vec::new();
        let is_older = |nth, age| {
            state
                .expiry_queue
                .get(nth)
                .is_some_and(|(at, _)| now - *at >= age)
        };
        let is_due = is_older(0, RETENTION + PRUNE_DELAY) || is_older(PRUNED_MIN - 1, RETENTION);

        while is_due && expired.len() < PRUNED_MAX {
            match state.expiry_queue.front() {
                Some((at, id)) if now - *at >= RETENTION => {
                    expired.push(*id);
                    state.expiry_queue.pop_front();
                },
                Some(_) | None => break,
            }
        }

        for id in &expired {
            state.published.remove(id);
        }
        state.node_total.fetch_sub(expired.len(), Ordering::Relaxed);
        expired
    }

    /// Reinserts IDs whose deletion failed, for a later retry.
    fn put_back(&self, ids: Vec<RequestId>, now: Tick) {
        for id in ids {
            self.insert(id, now);
        }
    }
}

/// Extracts the outcome of a decision that must not be repeated.
pub(crate) fn outcome(
    effects: &[Effect],
    verb: Option<Verb>,
    current_version: u64,
    next_shadow: Option<&Shadow>,
    now: Timestamp,
) -> Option<Outcome> {
    let reply = effects.iter().find_map(|effect| match effect {
        Effect::Reply(reply) => Some(reply),
        Effect::Persist(_)
        | Effect::Publish(_)
        | Effect::PublishWill { .. }
        | Effect::EndSession { .. }
        | Effect::Evict { .. }
        | Effect::Schedule { .. } => None,
    })?;

    match reply {
        Reply::Opened(opened) => Some(Outcome::Opened(*opened)),
        Reply::Record(_) => Some(Outcome::Edited),
        Reply::Done => is_removal(effects).then_some(Outcome::Deleted),
        Reply::Shadow(umbel_core::shadow::Reply::Accepted(_)) => {
            // The response to a deletion carries the deleted version.
            let version = match verb? {
                Verb::Delete => current_version,
                Verb::Update => next_shadow?.version(),
                Verb::Get => return None,
            };
            Some(Outcome::Shadow { version, at: now })
        },
        Reply::Shadow(umbel_core::shadow::Reply::Rejected(_))
        | Reply::NotListed
        | Reply::Exists
        | Reply::NotFound
        | Reply::PreconditionFailed { .. }
        | Reply::Invalid(_)
        | Reply::CustomerRejected(_)
        | Reply::Superseded => None,
    }
}

fn is_removal(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| match effect {
        Effect::Persist(writes) => writes
            .iter()
            .any(|write| matches!(write, RecordWrite::RemoveRecord)),
        Effect::Reply(_)
        | Effect::Publish(_)
        | Effect::PublishWill { .. }
        | Effect::EndSession { .. }
        | Effect::Evict { .. }
        | Effect::Schedule { .. } => false,
    })
}

/// Builds the deduplication row of a command.
pub(crate) fn row(id: &RequestId, outcome: Outcome) -> Result<Write, Refused> {
    let value = codec::encode(FORMAT, &outcome).map_err(|_too_large| Refused::TooLarge)?;
    Ok(Write::put(Table::Applied, key(id), value))
}

/// Reads a command's outcome, if it was applied.
pub(crate) fn find(rows: Rows<'_>, id: &RequestId) -> Result<Option<Outcome>, Refused> {
    let row = rows.get(Table::Applied, &key(id))?;
    row.map(|row| codec::decode(FORMAT, &row).map_err(|error| rows.unreadable(&error)))
        .transpose()
}

/// Rebuilds the index on a new owner.
///
/// Each row gets a whole [`RETENTION`] again. Its age is unknown without trusting wall clocks, and a
/// row that expires early would let a retry apply twice.
pub(crate) async fn recover(shard: &Shard, now: Tick) -> Result<(), Refused> {
    shard.dedup.clear();
    let mut after: Option<Vec<u8>> = None;
    loop {
        let pairs = shard
            .read_rows(move |rows| rows.scan(Table::Applied, &[], after.as_deref(), PAGE))
            .await?;
        let Some((last_key, _)) = pairs.last() else {
            return Ok(());
        };
        after = Some(last_key.clone());

        for (key, _) in &pairs {
            let Some(id) = parse_key(key) else {
                return Err(Refused::Unreadable);
            };
            shard.dedup.insert(id, now);
        }
    }
}

/// Deletes expired rows. Writes nothing if there are none.
pub(crate) fn prune(
    ledger: &dyn Ledger,
    shard: ShardId,
    term: Term,
    index: &Arc<DedupIndex>,
    now: Tick,
) {
    for _ in 0..PRUNE_ENTRIES_MAX {
        let expired = index.take_expired(now);
        if expired.is_empty() {
            return;
        }

        let writes = expired
            .iter()
            .map(|id| Write::delete(Table::Applied, key(id)))
            .collect();
        let receipt = ledger.propose(shard, term, writes);

        let index = Arc::clone(index);
        tokio::spawn(async move {
            // After an ownership change, the new owner does its own pruning.
            match receipt.await {
                Ok(()) | Err(ProposeError::NotOwner) => {},
                Err(_) => index.put_back(expired, now),
            }
        });
    }
}

fn key(id: &RequestId) -> Vec<u8> {
    let mut key = Vec::with_capacity(24);
    for number in [id.gateway.0, id.boot, id.number] {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

fn parse_key(key: &[u8]) -> Option<RequestId> {
    let (numbers, []) = key.as_chunks::<8>() else {
        return None;
    };
    let [gateway, boot, number] = numbers else {
        return None;
    };
    Some(RequestId {
        gateway: NodeId(u64::from_be_bytes(*gateway)),
        boot: u64::from_be_bytes(*boot),
        number: u64::from_be_bytes(*number),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_rows_share_log_entries_and_do_not_pile_up() {
        // One minute, with four maintenance ticks per second.
        for (per_tick, entries_max, rows_max) in [(1, 10, 61), (300, 200, 12_300)] {
            let (index, mut entries) = (DedupIndex::default(), 0);
            for tick in 0..240 {
                let now = Tick::from_millis(tick * 250);
                for number in 0..per_tick {
                    index.insert(
                        RequestId {
                            gateway: NodeId(1),
                            boot: tick,
                            number,
                        },
                        now,
                    );
                }
                let expired = index.take_expired(now);
                assert!(expired.iter().all(|id| id.boot + 40 <= tick));
                assert!(index.len() <= rows_max);
                entries += usize::from(!expired.is_empty());
            }
            assert!(entries <= entries_max, "{entries}");
        }
    }
}
