//! What waits for members of shared groups that are away: others that are connected and have room get it.
//!
//! A message that came when nobody was connected was given to one of the absent ones. Another may come back first, and that
//! one may never. So each owner looks from time to time whether its absent members have such messages, and offers them to
//! those who are there, as [`umbel_core::share`] says. A row stays until another member has its message.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_core::{
    ids::ClientId,
    share::{self, Standing},
    topic::Filter,
};

use super::{Sessions, redistribute::Leftover};
use crate::broker::{
    delivery::{Delivery, cost},
    mailbox::Mailbox,
    ticket::Outcome,
};

/// What its client may have been sent already stays for so long with a member that is away: most are back by then, and
/// nobody does the same work twice.
const MAY_BE_BACK: Duration = Duration::from_secs(30);

/// Most members of which messages are offered to others at a time.
const OFFERING_MAX: usize = 64;

/// Most members that are looked at in one pass; others have their turn when these have nothing left.
pub(super) const LOOKED_AT_MAX: usize = 1_000;

/// Rows read at a time.
const PAGE: usize = 32;

/// Before those who had no room are asked again.
const PAUSE: Duration = Duration::from_millis(100);

/// Members that are away, of whose messages others could have some.
#[derive(Debug, Default)]
pub(crate) struct Away(Mutex<BTreeMap<ClientId, Known>>);

#[derive(Debug)]
struct Known {
    since: Instant,
    is_offering: bool,
}

impl Sessions {
    /// Begins to offer what absent members have to those who are there. `away`: the homes without a connection that have
    /// messages of shared groups.
    pub(super) fn offer_of_absent(&self, away: Vec<Arc<Mailbox>>) {
        let mut known = self.away.0.lock();
        if away.is_empty() && known.is_empty() {
            return;
        }
        let mut offering = known.values().filter(|known| known.is_offering).count();
        let mut still = BTreeMap::new();
        for home in away {
            let client = home.client().clone();
            let mut one = known.remove(&client).unwrap_or_else(|| Known {
                since: Instant::now(),
                is_offering: false,
            });
            let may_begin = !one.is_offering && offering < OFFERING_MAX;
            if may_begin && self.has_connected_colleague(&home) {
                one.is_offering = true;
                offering += 1;
                let may_be_back = one.since.elapsed() < MAY_BE_BACK;
                let (sessions, home) = (Weak::clone(&self.this), Arc::clone(&home));
                tokio::spawn(async move { offer(sessions, home, may_be_back).await });
            }
            still.insert(client, one);
        }
        // those whose messages are being offered say themselves when that is over
        still.extend(
            std::mem::take(&mut *known)
                .into_iter()
                .filter(|(_, one)| one.is_offering),
        );
        *known = still;
    }

    fn has_connected_colleague(&self, home: &Mailbox) -> bool {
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

    /// Offers the messages behind a sequence number. Says behind which it is worth to try again: nobody had room for the
    /// next.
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
                if is_own || !share::goes_on(row.qos, was_sent) || refused.contains(&filter) {
                    continue;
                }
                if !self.offer_one(home, row, &filter).await {
                    again = again.or(Some(before));
                    refused.push(filter);
                }
            }
            if is_last || home.standing() != Standing::Away {
                return again;
            }
        }
    }

    /// Offers one message. False: it stays where it is, and so do those behind it of its group.
    async fn offer_one(&self, home: &Arc<Mailbox>, row: Delivery, filter: &Filter) -> bool {
        let (sequence, size) = (row.sequence, cost(&row.message));
        {
            let mut state = home.lock();
            if state.ended || state.gateway.is_some() || !state.outbound().lend(sequence, size) {
                return false;
            }
        }
        if self.routing.find_free(&row.message, filter).await == Outcome::Done {
            self.delete_soon(home, sequence);
            return true;
        }
        let is_back = {
            let mut state = home.lock();
            let is_back = state.ended || state.gateway.is_some();
            if !is_back {
                state.outbound().take_back(sequence, size);
            }
            is_back
        };
        if is_back {
            // its client was not shown this row: it is for any member, also for that one
            self.leave_to_others(vec![Leftover::of(row, home, sequence)]);
        }
        false
    }
}

/// Offers the messages of one absent member, until it is back, nobody else is there, or all are gone.
async fn offer(sessions: Weak<Sessions>, home: Arc<Mailbox>, may_be_back: bool) {
    let mut from = Some(0);
    while let Some(after) = from {
        let Some(sessions) = sessions.upgrade() else {
            return;
        };
        from = sessions.offer_from(&home, after, may_be_back).await;
        let goes_on = home.standing() == Standing::Away && sessions.has_connected_colleague(&home);
        if from.is_none() || !goes_on {
            if let Some(known) = sessions.away.0.lock().get_mut(home.client()) {
                known.is_offering = false;
            }
            return;
        }
        drop(sessions);
        time::sleep(PAUSE).await;
    }
}
