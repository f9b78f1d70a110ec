//! Redistributes the messages of offline members of shared subscriptions to connected members.
//!
//! If no member is connected, a message is queued for an offline one, which may never return. Each
//! owner therefore periodically offers such messages to connected members, by the rules in
//! [`umbel_core::share`]. A row stays until another member has its message.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_core::{
    ids::{ClientId, SessionEpoch, ShardId},
    share::{self, MemberReadiness, OfferResult},
    topic::Filter,
};

use super::{Sessions, redistribute::Leftover};
use crate::broker::{
    delivery::{Delivery, cost},
    mailbox::Mailbox,
};

/// Time for which possibly sent messages stay with an offline member. Most clients reconnect by
/// then, which avoids duplicate work.
const RECONNECT_GRACE: Duration = Duration::from_secs(30);

/// Maximum number of members whose messages are redistributed concurrently.
const OFFERING_MAX: usize = 64;

/// Time after which a member releases its slot if the members can fill all slots. Shorter than
/// the interval between passes, so that the next pass finds the slot free.
const TIME_SLICE: Duration = Duration::from_millis(800);

/// Maximum number of members per pass. The next pass continues after them.
const MEMBERS_PER_PASS_MAX: usize = 1_000;

/// Rows read at a time.
const PAGE: usize = 32;

/// Delay before busy members are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Offline members with messages that may be redistributed.
#[derive(Debug, Default)]
pub(crate) struct OfflineMembers(Mutex<Schedule>);

type MemberKey = (ShardId, ClientId);

#[derive(Debug, Default)]
struct Schedule {
    members: BTreeMap<MemberKey, OfflineMember>,
    /// The next pass starts after this member.
    cursor: Option<MemberKey>,
    /// Members with a running task.
    offering: BTreeSet<ClientId>,
}

#[derive(Clone, Copy, Debug)]
struct OfflineMember {
    /// Reveals a reconnect between two passes.
    epoch: SessionEpoch,
    offline_since: Instant,
    last_started_at: Option<Instant>,
}

impl Schedule {
    /// Forgets the members that are missing from the page after the cursor, and moves the cursor.
    fn advance(&mut self, page: &[MemberKey]) {
        let last = page.get(MEMBERS_PER_PASS_MAX - 1).cloned();
        let start = self
            .cursor
            .clone()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let end = last.clone().map_or(Bound::Unbounded, Bound::Included);
        let keys = self.members.range((start, end)).map(|(key, _)| key);
        let missing: Vec<_> = keys
            .filter(|key| page.binary_search(key).is_err())
            .cloned()
            .collect();
        for key in missing {
            self.members.remove(&key);
        }

        // Without a free slot, the page would miss its turn.
        if self.offering.len() < OFFERING_MAX {
            self.cursor = last;
        }
    }

    fn track(&mut self, session: &Mailbox) -> &mut OfflineMember {
        let new_member = OfflineMember {
            epoch: session.epoch(),
            offline_since: Instant::now(),
            last_started_at: None,
        };
        let key = (session.shard(), session.client().clone());
        let member = self.members.entry(key).or_insert(new_member);
        if member.epoch != new_member.epoch {
            *member = new_member;
        }
        member
    }
}

impl Sessions {
    /// Starts redistribution tasks for the next page of offline members.
    pub(super) fn redistribute_offline(&self) {
        let mut schedule = self.offline_members.0.lock();
        let page = self.offline_members_after(schedule.cursor.as_ref());
        schedule.advance(&page);

        let mut candidates = Vec::new();
        for session in page
            .iter()
            .filter_map(|(_, client)| self.durable.get(client))
        {
            schedule.track(&session);
            if !schedule.offering.contains(session.client())
                && self.is_shard_ready(session.shard())
                && let Some(group) = self.connected_group(&session)
            {
                candidates.push((session, group));
            }
        }

        // Round robin over the groups and their members, so that a busy group cannot keep all slots.
        candidates.sort_by_cached_key(|(session, _)| schedule.track(session).last_started_at);
        let mut group_sizes = BTreeMap::<Filter, usize>::new();
        let mut ranked = Vec::new();
        for (session, group) in candidates {
            let rank = group_sizes.entry(group).or_default();
            ranked.push((*rank, session));
            *rank += 1;
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.truncate(OFFERING_MAX - schedule.offering.len());

        for (_, session) in ranked {
            schedule.offering.insert(session.client().clone());
            let member = schedule.track(&session);
            member.last_started_at = Some(Instant::now());
            let may_reconnect = member.offline_since.elapsed() < RECONNECT_GRACE;
            let sessions = Weak::clone(&self.weak_self);
            tokio::spawn(async move {
                offer_queue_to_group(sessions, session, may_reconnect).await;
            });
        }
    }

    /// Returns up to [`MEMBERS_PER_PASS_MAX`] members, in ascending order.
    fn offline_members_after(&self, cursor: Option<&MemberKey>) -> Vec<MemberKey> {
        let mut page = Vec::new();
        for summary in self.common.summaries.iter() {
            let start = match cursor {
                Some((shard, _)) if summary.shard < *shard => continue,
                Some((shard, client)) if summary.shard == *shard => Bound::Excluded(client),
                _ => Bound::Unbounded,
            };
            let indexes = summary.indexes.lock();
            let clients = indexes
                .offline_members
                .range::<ClientId, _>((start, Bound::Unbounded));
            let clients = clients.take(MEMBERS_PER_PASS_MAX - page.len());
            page.extend(clients.map(|client| (summary.shard, client.clone())));
        }
        page
    }

    /// Returns a group of the session that has a connected member.
    fn connected_group(&self, session: &Mailbox) -> Option<Filter> {
        let mut state = session.lock();
        let filters = state.subscriptions.iter().map(|(filter, _)| filter);
        let mut groups: BTreeSet<Filter> = filters
            .filter(|filter| filter.group().is_some())
            .cloned()
            .collect();
        // The client may have unsubscribed from the groups of its rows.
        if let Some(outbound) = state.outbound_if_any() {
            groups.extend(outbound.groups().cloned());
        }
        drop(state);

        let mut groups = groups.into_iter();
        groups.find(|group| self.routing.has_connected_member(group))
    }

    /// Offers the messages after a sequence number. Returns the position to retry from if a message
    /// was not accepted.
    async fn offer_rows_after(
        &self,
        session: &Arc<Mailbox>,
        mut after: u64,
        may_reconnect: bool,
    ) -> Option<u64> {
        let mut resume_after = None;
        let mut failed_groups = Vec::<Arc<Filter>>::new();
        let mut denied_topics = BTreeSet::new();
        let mut rejected_sizes = BTreeMap::<Arc<Filter>, usize>::new();
        let mut denied_after = None;
        let mut has_progress = false;
        loop {
            // The page can become outdated during the offers.
            let generation = session.lock().outbound().read_generation();
            let deleting = session.lock().outbound().deleting();
            let (page, is_last_page) = self.read_queue(session, after, PAGE);
            for row in page {
                let previous_sequence = std::mem::replace(&mut after, row.sequence);
                let Some(filter) = row.share.as_ref().map(|share| Arc::clone(&share.filter)) else {
                    continue;
                };

                let was_sent = session.lock().outbound().was_sent(row.sequence) && !row.is_unsent();
                let must_keep = row.released || was_sent && may_reconnect;
                let group_topic = (Arc::clone(&filter), row.message.topic.clone());
                let size = cost(&row.message);
                if must_keep
                    || deleting.contains(&row.sequence)
                    || !share::should_reassign(row.qos, was_sent)
                    || failed_groups.contains(&filter)
                    || denied_topics.contains(&group_topic)
                    || rejected_sizes
                        .get(&filter)
                        .is_some_and(|rejected| size >= *rejected)
                {
                    continue;
                }

                let result = self.offer_row(session, row, &filter, generation).await;
                if result == OfferResult::Taken {
                    has_progress = true;
                } else if result == OfferResult::Denied {
                    denied_after = denied_after.or(Some(previous_sequence));
                    denied_topics.insert(group_topic);
                } else if result == OfferResult::TooLarge {
                    denied_after = denied_after.or(Some(previous_sequence));
                    rejected_sizes.insert(filter, size);
                } else {
                    resume_after = resume_after.or(Some(previous_sequence));
                    failed_groups.push(filter);
                }
            }

            if is_last_page || session.readiness() != MemberReadiness::Offline {
                // A busy member may be allowed the denied rows. Without progress, they wait for the next pass.
                let denied_after = denied_after.filter(|_| has_progress);
                return resume_after.into_iter().chain(denied_after).min();
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Offers one message. It stays queued unless the result is `Taken`.
    async fn offer_row(
        &self,
        session: &Arc<Mailbox>,
        row: Delivery,
        filter: &Filter,
        read_generation: u64,
    ) -> OfferResult {
        let Some(permit) = self.begin_reassignment(session) else {
            return OfferResult::Unavailable;
        };
        let sequence = row.sequence;
        let size = cost(&row.message);
        {
            let mut state = session.lock();
            if state.ended
                || state.attached_proxy.is_some()
                || state.outbound().read_generation() != read_generation
                || !state.outbound().try_reassign_row(sequence, size)
            {
                return OfferResult::Unavailable;
            }
        }

        let result = self
            .routing
            .offer_to_free_member(&row.message, filter)
            .await;
        if result == OfferResult::Taken {
            self.delete_reassigned(session, sequence, permit);
            return result;
        }

        let has_returned = {
            let mut state = session.lock();
            let has_returned = state.ended || state.attached_proxy.is_some();
            if !has_returned {
                state.outbound().restore_row(sequence, size);
            }
            has_returned
        };
        if has_returned {
            // The returning client did not see this row, so offer it to all members, including that
            // client.
            self.redistribute(vec![
                Leftover::with_row(row, session, sequence).keep_for_session(),
            ]);
        }
        result
    }
}

/// Offers an offline member's messages until it returns, no other member is connected, none are
/// left, or its [`TIME_SLICE`] ends.
async fn offer_queue_to_group(
    sessions: Weak<Sessions>,
    session: Arc<Mailbox>,
    may_reconnect: bool,
) {
    let started_at = Instant::now();
    let mut cursor = Some(0);
    while let Some(after) = cursor {
        let Some(sessions) = sessions.upgrade() else {
            return;
        };
        cursor = sessions
            .offer_rows_after(&session, after, may_reconnect)
            .await;

        let must_yield = started_at.elapsed() >= TIME_SLICE
            && sessions.offline_members.0.lock().members.len() >= OFFERING_MAX;
        let should_continue = !must_yield
            && session.readiness() == MemberReadiness::Offline
            && sessions.connected_group(&session).is_some();
        if cursor.is_none() || !should_continue {
            let mut schedule = sessions.offline_members.0.lock();
            schedule.offering.remove(session.client());
            return;
        }
        drop(sessions);
        time::sleep(RETRY_DELAY).await;
    }
}
