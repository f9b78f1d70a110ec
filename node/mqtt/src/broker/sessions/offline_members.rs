//! Redistributes the messages of offline members of shared subscriptions to connected members.
//!
//! If no member is connected, a message is queued for an offline one, which may never return. Each
//! owner therefore periodically offers such messages to connected members, by the rules in
//! [`umbel_core::share`]. A row stays until another member has its message.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_core::{
    ids::ClientId,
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

/// Time after which a member releases its slot if there are more members than slots. Shorter than
/// the interval between passes, so that the next pass finds the slot free.
const TIME_SLICE: Duration = Duration::from_millis(800);

/// Maximum number of members per pass. Others follow when these have no messages left.
pub(super) const MEMBERS_PER_PASS_MAX: usize = 1_000;

/// Rows read at a time.
const PAGE: usize = 32;

/// Delay before busy members are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Offline members with messages that may be redistributed.
#[derive(Debug, Default)]
pub(crate) struct OfflineMembers(Mutex<BTreeMap<ClientId, OfflineMember>>);

#[derive(Debug)]
struct OfflineMember {
    offline_since: Instant,
    is_offering: bool,
    last_started_at: Option<Instant>,
}

impl Sessions {
    /// Starts redistribution tasks. `offline_sessions` holds the offline sessions with shared subscription
    /// messages.
    pub(super) fn redistribute_offline(&self, mut offline_sessions: Vec<Arc<Mailbox>>) {
        let mut tracked = self.offline_members.0.lock();
        if offline_sessions.is_empty() && tracked.is_empty() {
            return;
        }

        // Round robin, so that the members of a busy group cannot keep all slots.
        offline_sessions.sort_by_cached_key(|session| {
            let member = tracked.get(session.client());
            member.and_then(|member| member.last_started_at)
        });

        let mut active_offers = tracked
            .values()
            .filter(|tracked| tracked.is_offering)
            .count();
        let mut still_offline = BTreeMap::new();
        for session in offline_sessions {
            let client = session.client().clone();
            let mut member = tracked.remove(&client).unwrap_or_else(|| OfflineMember {
                offline_since: Instant::now(),
                is_offering: false,
                last_started_at: None,
            });

            let may_begin = !member.is_offering
                && active_offers < OFFERING_MAX
                && self.is_shard_ready(session.shard());
            if may_begin && self.has_connected_group_member(&session) {
                member.is_offering = true;
                member.last_started_at = Some(Instant::now());
                active_offers += 1;
                let may_reconnect = member.offline_since.elapsed() < RECONNECT_GRACE;
                let sessions = Weak::clone(&self.weak_self);
                let session = Arc::clone(&session);
                tokio::spawn(async move {
                    offer_queue_to_group(sessions, session, may_reconnect).await;
                });
            }
            still_offline.insert(client, member);
        }

        // Keep entries with a running task, which clears the flag when it ends.
        still_offline.extend(
            std::mem::take(&mut *tracked)
                .into_iter()
                .filter(|(_, member)| member.is_offering),
        );
        *tracked = still_offline;
    }

    fn has_connected_group_member(&self, session: &Mailbox) -> bool {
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

        let mut groups = groups.iter();
        groups.any(|group| self.routing.has_connected_member(group))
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
                if must_keep
                    || deleting.contains(&row.sequence)
                    || !share::should_reassign(row.qos, was_sent)
                    || failed_groups.contains(&filter)
                    || denied_topics.contains(&group_topic)
                {
                    continue;
                }

                let result = self.offer_row(session, row, &filter, generation).await;
                if result == OfferResult::Taken {
                    has_progress = true;
                } else if result == OfferResult::Denied {
                    denied_after = denied_after.or(Some(previous_sequence));
                    denied_topics.insert(group_topic);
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
            && sessions.offline_members.0.lock().len() > OFFERING_MAX;
        let should_continue = !must_yield
            && session.readiness() == MemberReadiness::Offline
            && sessions.has_connected_group_member(&session);
        if cursor.is_none() || !should_continue {
            if let Some(member) = sessions.offline_members.0.lock().get_mut(session.client()) {
                member.is_offering = false;
            }
            return;
        }
        drop(sessions);
        time::sleep(RETRY_DELAY).await;
    }
}
