//! Counters and indexes over all mailboxes, so that no timer has to scan them.
//!
//! A mailbox's lock guard compares the state at unlock with the state at lock, and applies the
//! difference. No change of a mailbox can therefore bypass the summary.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, DerefMut},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    time::Timestamp,
};

use super::{Mailbox, Role, State};
use crate::broker::{metrics::Totals, overload::BACKLOG_BYTES_MIN, peers::home::ProgressDigest};

#[derive(Debug)]
pub(crate) struct Summaries {
    shards: Box<[Arc<ShardSummary>]>,
    /// Signaled when a message that expires or may be redistributed is stored.
    pub(crate) sweep_trigger: Arc<Notify>,
}

/// The summary of the mailboxes of one shard's clients.
#[derive(Debug, Default)]
pub(crate) struct ShardSummary {
    pub(crate) shard: ShardId,
    inflight: AtomicU64,
    queued: AtomicU64,
    /// This lock is a leaf. Never lock a mailbox while holding it.
    pub(crate) indexes: Mutex<Indexes>,
    sweep_trigger: Arc<Notify>,
}

#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// Number of durable sessions with a proxy.
    attached_count: usize,
    /// Durable sessions by the first expiry of a queued message.
    pub(crate) expiries: BTreeSet<(Timestamp, ClientId)>,
    /// Offline durable sessions with messages of shared subscriptions.
    pub(crate) offline_members: BTreeSet<ClientId>,
    /// Connections with at least [`BACKLOG_BYTES_MIN`] of unsent messages.
    pub(crate) backlogged: BTreeSet<ClientId>,
    /// The progress of this node's proxies, by remote owner.
    pub(crate) proxy_digests: BTreeMap<NodeId, ProgressDigest>,
    /// The progress of this node's durable sessions, by remote gateway.
    pub(crate) session_digests: BTreeMap<NodeId, ProgressDigest>,
}

/// One side's view of the link between a proxy and a durable session on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkProgress {
    pub(crate) peer: NodeId,
    pub(crate) generation: u64,
    pub(crate) messages: u64,
    pub(crate) acks: u64,
}

/// One mailbox's part of a [`ShardSummary`].
#[derive(Default)]
struct Contribution {
    inflight: usize,
    queued: u64,
    entries: IndexEntries,
}

#[derive(Default, PartialEq, Eq)]
struct IndexEntries {
    is_attached: bool,
    is_offline_member: bool,
    is_backlogged: bool,
    first_expiry: Option<Timestamp>,
    progress: Option<LinkProgress>,
}

impl Summaries {
    pub(crate) fn new(shard_count: u16) -> Self {
        let sweep_trigger = Arc::<Notify>::default();
        let new_summary = |shard| {
            Arc::new(ShardSummary {
                shard: ShardId(shard),
                sweep_trigger: Arc::clone(&sweep_trigger),
                ..ShardSummary::default()
            })
        };
        Self {
            shards: (0..shard_count).map(new_summary).collect(),
            sweep_trigger,
        }
    }

    /// Returns an empty summary for a shard that does not exist.
    pub(crate) fn of(&self, shard: ShardId) -> Arc<ShardSummary> {
        self.shards
            .get(usize::from(shard.0))
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<ShardSummary>> {
        self.shards.iter()
    }

    /// Returns the message counts, and how many of the `durable_count` sessions are offline.
    pub(crate) fn totals(&self, durable_count: usize) -> Totals {
        let mut totals = Totals {
            offline: durable_count,
            ..Totals::default()
        };
        for summary in &self.shards {
            totals.inflight +=
                usize::try_from(summary.inflight.load(Ordering::Relaxed)).unwrap_or_default();
            totals.queued += summary.queued.load(Ordering::Relaxed);
            totals.offline = totals
                .offline
                .saturating_sub(summary.indexes.lock().attached_count);
        }
        totals
    }
}

impl ShardSummary {
    fn reindex(&self, mailbox: &Mailbox, before: &IndexEntries, after: &IndexEntries) {
        let client = mailbox.client();
        let indexes = &mut *self.indexes.lock();
        indexes.attached_count += usize::from(after.is_attached);
        indexes.attached_count -= usize::from(before.is_attached);
        for (set, was_member, is_member) in [
            (
                &mut indexes.offline_members,
                before.is_offline_member,
                after.is_offline_member,
            ),
            (
                &mut indexes.backlogged,
                before.is_backlogged,
                after.is_backlogged,
            ),
        ] {
            if is_member && !was_member {
                set.insert(client.clone());
            } else if was_member && !is_member {
                set.remove(client);
            }
        }

        if before.first_expiry != after.first_expiry {
            if let Some(expires_at) = before.first_expiry {
                indexes.expiries.remove(&(expires_at, client.clone()));
            }
            indexes.expiries.extend(
                after
                    .first_expiry
                    .map(|expires_at| (expires_at, client.clone())),
            );
        }
        if after.first_expiry.is_some() || after.is_offline_member {
            self.sweep_trigger.notify_one();
        }

        let digests = if mailbox.is_durable() {
            &mut indexes.session_digests
        } else {
            &mut indexes.proxy_digests
        };
        for link in [before.progress, after.progress].into_iter().flatten() {
            digests
                .entry(link.peer)
                .or_default()
                .toggle(link.generation, link.messages, link.acks);
        }
    }
}

impl Contribution {
    #[inline]
    fn of(role: Role, state: &State) -> Self {
        let mut contribution = Self::default();
        if state.ended {
            return contribution;
        }

        if let Some(queue) = &state.outbound {
            // A proxy's messages are counted with its durable session.
            if role != Role::Proxy {
                (contribution.inflight, contribution.queued) = state.backlog();
            }
            if role == Role::Durable {
                contribution.entries.first_expiry = queue.first_expiry();
                contribution.entries.is_offline_member =
                    state.attached_proxy.is_none() && queue.has_shared_rows();
            } else {
                contribution.entries.is_backlogged =
                    queue.backlog_head(BACKLOG_BYTES_MIN).is_some();
            }
        }

        if let Some(proxy) = &state.attached_proxy {
            contribution.entries.is_attached = true;
            contribution.entries.progress = proxy.remote_progress();
        } else if let Some(link) = &state.link {
            contribution.entries.progress = link.remote_progress();
        }
        contribution
    }
}

/// The locked state of a mailbox.
pub(crate) struct StateGuard<'a> {
    mailbox: &'a Mailbox,
    state: MutexGuard<'a, State>,
    /// Set by the first mutable access. Most polls of a connection only read.
    before: Option<Contribution>,
}

impl Mailbox {
    pub(crate) fn lock(&self) -> StateGuard<'_> {
        StateGuard {
            mailbox: self,
            state: self.state.lock(),
            before: None,
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.before
            .get_or_insert_with(|| Contribution::of(self.mailbox.role, &self.state));
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let Some(before) = &self.before else { return };

        let summary = &self.mailbox.summary;
        let after = Contribution::of(self.mailbox.role, &self.state);
        adjust(
            &summary.inflight,
            before.inflight as u64,
            after.inflight as u64,
        );
        adjust(&summary.queued, before.queued, after.queued);
        if before.entries != after.entries {
            summary.reindex(self.mailbox, &before.entries, &after.entries);
        }
    }
}

fn adjust(total: &AtomicU64, before: u64, after: u64) {
    if before != after {
        total.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}
