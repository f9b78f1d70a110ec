//! Redistributes the messages of offline members of shared subscriptions to connected members.
//!
//! If no member is connected, a message is queued for an offline one, which may never return. Each
//! owner therefore periodically offers such messages to connected members, by the rules in
//! [`umbel_core::share`]. A row stays until another member has its message.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_core::{
    ids::ClientId,
    share::{self, MemberReadiness},
    topic::Filter,
};

use super::{Sessions, redistribute::Leftover};
use crate::broker::{
    delivery::{Delivery, cost},
    mailbox::Mailbox,
    ticket::Outcome,
};

/// Time for which possibly sent messages stay with an offline member. Most clients reconnect by
/// then, which avoids duplicate work.
const RECONNECT_GRACE: Duration = Duration::from_secs(30);

/// Maximum number of members whose messages are redistributed concurrently.
const OFFERING_MAX: usize = 64;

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
    since: Instant,
    is_offering: bool,
}

impl Sessions {
    /// Starts redistribution tasks. `away` holds the offline sessions with shared subscription
    /// messages.
    pub(super) fn redistribute_offline(&self, away: Vec<Arc<Mailbox>>) {
        let mut known = self.away.0.lock();
        if away.is_empty() && known.is_empty() {
            return;
        }
        let mut offering = known.values().filter(|known| known.is_offering).count();
        let mut still = BTreeMap::new();
        for home in away {
            let client = home.client().clone();
            let mut one = known.remove(&client).unwrap_or_else(|| OfflineMember {
                since: Instant::now(),
                is_offering: false,
            });
            let may_begin = !one.is_offering && offering < OFFERING_MAX;
            if may_begin && self.has_connected_group_member(&home) {
                one.is_offering = true;
                offering += 1;
                let may_be_back = one.since.elapsed() < RECONNECT_GRACE;
                let (sessions, home) = (Weak::clone(&self.this), Arc::clone(&home));
                tokio::spawn(async move { offer(sessions, home, may_be_back).await });
            }
            still.insert(client, one);
        }
        // Keep entries with a running task, which clears the flag when it ends.
        still.extend(
            std::mem::take(&mut *known)
                .into_iter()
                .filter(|(_, one)| one.is_offering),
        );
        *known = still;
    }

    fn has_connected_group_member(&self, home: &Mailbox) -> bool {
        let groups: Vec<Filter> = {
            let state = home.lock();
            let filters = state.subscriptions.iter().map(|(filter, _)| filter);
            filters
                .filter(|filter| filter.group().is_some())
                .cloned()
                .collect()
        };
        let mut groups = groups.iter();
        groups.any(|group| self.routing.has_connected_member(group))
    }

    /// Offers the messages after a sequence number. Returns the position to retry from if a message
    /// was not accepted.
    async fn offer_from(
        &self,
        home: &Arc<Mailbox>,
        mut after: u64,
        may_be_back: bool,
    ) -> Option<u64> {
        let (mut again, mut refused) = (None, Vec::<Arc<Filter>>::new());
        loop {
            let (page, is_last) = self.read_queue(home, after, PAGE);
            for row in page {
                let before = std::mem::replace(&mut after, row.sequence);
                let Some(filter) = row.share.as_ref().map(|share| Arc::clone(&share.filter)) else {
                    continue;
                };
                let was_sent = home.lock().outbound().was_sent(row.sequence);
                let is_own = row.released || was_sent && may_be_back;
                if is_own || !share::should_reassign(row.qos, was_sent) || refused.contains(&filter)
                {
                    continue;
                }
                if !self.offer_one(home, row, &filter).await {
                    again = again.or(Some(before));
                    refused.push(filter);
                }
            }
            if is_last || home.readiness() != MemberReadiness::Offline {
                return again;
            }
        }
    }

    /// Offers one message. On false, it and the later messages of its group stay queued.
    async fn offer_one(&self, home: &Arc<Mailbox>, row: Delivery, filter: &Filter) -> bool {
        let (sequence, size) = (row.sequence, cost(&row.message));
        {
            let mut state = home.lock();
            if state.ended
                || state.gateway.is_some()
                || !state.outbound().try_reassign_row(sequence, size)
            {
                return false;
            }
        }
        if self
            .routing
            .offer_to_free_member(&row.message, filter)
            .await
            == Outcome::Done
        {
            self.delete_soon(home, sequence);
            return true;
        }
        let is_back = {
            let mut state = home.lock();
            let is_back = state.ended || state.gateway.is_some();
            if !is_back {
                state.outbound().restore_row(sequence, size);
            }
            is_back
        };
        if is_back {
            // The returning client did not see this row, so offer it to all members, including that
            // client.
            self.redistribute(vec![Leftover::with_row(row, home, sequence)]);
        }
        false
    }
}

/// Offers an offline member's messages until it returns, no other member is connected, or none are
/// left.
async fn offer(sessions: Weak<Sessions>, home: Arc<Mailbox>, may_be_back: bool) {
    let mut from = Some(0);
    while let Some(after) = from {
        let Some(sessions) = sessions.upgrade() else {
            return;
        };
        from = sessions.offer_from(&home, after, may_be_back).await;
        let goes_on = home.readiness() == MemberReadiness::Offline
            && sessions.has_connected_group_member(&home);
        if from.is_none() || !goes_on {
            if let Some(known) = sessions.away.0.lock().get_mut(home.client()) {
                known.is_offering = false;
            }
            return;
        }
        drop(sessions);
        time::sleep(RETRY_DELAY).await;
    }
}
