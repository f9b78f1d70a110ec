//! What is left of a queue when its session ends with the connection.

use std::collections::BTreeSet;

use umbel_core::{message::Qos, share};

use super::{Outbound, Stage};
use crate::broker::delivery::{Delivery, Lender};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Leavings {
    /// Messages of shared subscriptions, in order: other members get them.
    pub(crate) shared: Vec<Delivery>,
    /// Messages that nobody gets any more.
    pub(crate) lost: usize,
    /// What other nodes need not keep any more.
    pub(crate) returned: Vec<Lender>,
}

/// Which rows a durable session leaves when it is over; by default none.
#[derive(Debug, Default)]
pub(crate) struct RowsLeft {
    /// Some came by a shared subscription.
    pub(crate) has_shared: bool,
    /// Rows up to here are of an earlier session.
    pub(crate) base: u64,
    /// Rows from here on are of a later one.
    pub(crate) next: u64,
    /// Up to here the client may have been sent them.
    pub(crate) sent: u64,
    /// Proposed and not known to be committed, or seen to already.
    pub(crate) unsettled: BTreeSet<u64>,
    /// Acknowledged.
    pub(crate) deleting: BTreeSet<u64>,
}

impl Outbound {
    /// What a restart found: some rows came by shared subscriptions.
    pub(crate) const fn set_has_shared(&mut self, has_shared: bool) {
        self.has_shared = has_shared;
    }

    /// A row that only storage holds is another member's to get.
    pub(crate) fn leave_out(&mut self, sequence: u64, cost: usize) {
        self.spilled = self.spilled.saturating_sub(1);
        self.uncount(cost);
        self.deleting.insert(sequence);
        self.of_others.insert(sequence);
    }

    /// Whether messages wait in storage of which some may have come by a shared subscription.
    pub(crate) const fn has_shared_rows(&self) -> bool {
        self.has_shared && self.stored_messages > 0
    }

    /// As [`Self::leave_out`], until it is [taken back](Self::take_back). False if the row is not there to be given: not
    /// committed, in memory, or given already.
    pub(crate) fn lend(&mut self, sequence: u64, cost: usize) -> bool {
        let is_there = sequence > self.loaded
            && sequence < self.next_sequence
            && !self.deleting.contains(&sequence)
            && self.uncommitted.binary_search(&sequence).is_err();
        if is_there {
            self.leave_out(sequence, cost);
        }
        is_there
    }

    /// Nobody else took it.
    pub(crate) fn take_back(&mut self, sequence: u64, cost: usize) {
        if self.deleting.remove(&sequence) {
            self.of_others.remove(&sequence);
            self.spilled += 1;
            self.stored_messages += 1;
            self.stored_bytes += cost as u64;
        }
    }

    /// See [`RowsLeft`].
    pub(crate) fn rows_left(&self) -> RowsLeft {
        RowsLeft {
            has_shared: self.has_shared,
            base: self.base,
            next: self.next_sequence,
            sent: self.sent.max(self.highest),
            unsettled: self
                .uncommitted
                .iter()
                .chain(&self.of_others)
                .copied()
                .collect(),
            deleting: self.deleting.clone(),
        }
    }

    /// The session is over. Only messages whose content is in memory can be left to others: rows are their home's business.
    pub(crate) fn leave(self) -> Leavings {
        let mut left = Leavings {
            returned: self.returned,
            ..Leavings::default()
        };
        for one in self.inflight {
            // after PUBREC the message is the client's
            let Some(delivery) = one.shared.filter(|_| one.stage == Stage::Sent) else {
                continue;
            };
            left.add(*delivery, true);
        }
        for delivery in self.waiting {
            left.add(delivery, false);
        }
        left
    }
}

impl Leavings {
    fn add(&mut self, delivery: Delivery, was_sent: bool) {
        let qos = delivery.qos;
        if delivery.share.is_some() && share::goes_on(qos, was_sent) {
            self.shared.push(delivery);
        } else {
            self.lost += usize::from(qos > Qos::AtMostOnce || !was_sent);
        }
    }
}
