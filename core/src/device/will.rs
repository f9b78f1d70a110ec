//! Wills: published once after an unclean disconnect, or not at all.
//!
//! When the connection ends, the will moves from the session to the record's pending wills until
//! the caller confirms its publication. The record is persisted before anything is published.

use std::time::Duration;

use super::{
    Connect, DeviceRecord, Effect, Link, PendingWill, Session, Timer, Will, machine::RecordUpdate,
};
use crate::{ids::SessionEpoch, time::Timestamp};

/// Maximum pending wills per record. More than one is rare, because each waits only for a
/// confirmation. Beyond the limit, the oldest is assumed to be published.
const PENDING_WILLS_MAX: usize = 8;

/// The `received_at` of a will whose connect cancelled an earlier will. The stored format has no
/// room for a flag, and every release overwrites this field when it publishes the will.
const REPLACEMENT_MARK: Timestamp = Timestamp::from_millis(1);

/// Longest time for which a will delays its client's next connect during an outage. One unavailable
/// shard must not lock out the clients of the others.
pub const CONNECT_DELAY_MAX: Duration = Duration::from_secs(10);

impl DeviceRecord {
    /// Returns the unconfirmed wills that a connect waits for, because its messages could overtake them.
    pub fn awaited_wills(&self, now: Timestamp) -> impl Iterator<Item = SessionEpoch> {
        let awaited = self.pending_wills.iter().filter(move |pending| {
            pending.sent && pending.due_at <= now && now.since(pending.due_at) < CONNECT_DELAY_MAX
        });
        awaited.map(|pending| pending.epoch)
    }
}

impl RecordUpdate<'_> {
    /// Marks the will of a connect that is about to cancel an earlier will.
    pub(super) fn mark_replacement(
        &self,
        connect: &mut Connect,
        previous: Option<&Session>,
        is_resumed: bool,
    ) {
        let (Some(will), Some(previous)) = (&mut connect.will, previous) else {
            return;
        };

        let is_lost = matches!(previous.link, Link::Lost { .. });
        let is_cancelled = |will: &Will| is_lost || (is_resumed && will.delay_seconds > 0);
        let is_delayed = |pending: &PendingWill| !pending.sent && pending.due_at > self.now;
        if previous.will.as_ref().is_some_and(is_cancelled)
            || (is_resumed && self.record.pending_wills.iter().any(is_delayed))
        {
            will.message.received_at = REPLACEMENT_MARK;
        }
    }

    /// Starts the grace period and discards the will, which requires an accepted connect
    /// (MQTT-3.1.2-8). A replacement stays, because no other will would report the client's absence.
    pub(super) fn never_accepted(&mut self, epoch: SessionEpoch) {
        self.gateway_lost(epoch);

        let Some(session) = self.session_for_epoch(epoch) else {
            return;
        };
        let discarded = session
            .will
            .take_if(|will| will.message.received_at != REPLACEMENT_MARK);
        if discarded.is_some() {
            self.mark_durable();
        }
    }

    /// A reconnect cancels a delayed will, unless the will was due or its session is over (MQTT-3.1.3-9).
    pub(super) fn settle_delayed_wills(&mut self, is_resumed: bool) {
        let now = self.now;
        let wills = &mut self.record.pending_wills;
        wills.retain(|pending| pending.sent || pending.due_at <= now || !is_resumed);
        let due_epochs: Vec<_> = wills
            .iter()
            .filter(|pending| !pending.sent)
            .map(|pending| pending.epoch)
            .collect();
        for epoch in due_epochs {
            self.send_will(epoch);
        }
    }

    pub(super) fn will_due(&mut self, epoch: SessionEpoch, due_at: Timestamp) {
        let wills = &self.record.pending_wills;
        if wills
            .iter()
            .any(|pending| pending.epoch == epoch && pending.due_at == due_at)
        {
            self.send_will(epoch);
        }
    }

    /// Sends the will of a connection that ended at `closed_at`, or waits until it is due.
    pub(super) fn schedule_will(
        &mut self,
        epoch: SessionEpoch,
        will: Will,
        closed_at: Timestamp,
        delay_seconds: u32,
    ) {
        let due_at = closed_at + Duration::from_secs(delay_seconds.into());
        self.push_pending_will(PendingWill {
            epoch,
            will,
            due_at,
            sent: false,
        });

        if due_at > self.now {
            self.schedule(
                closed_at,
                due_at.since(closed_at),
                Timer::WillDue { epoch, due: due_at },
            );
        } else {
            self.send_will(epoch);
        }
    }

    /// Reschedules delayed wills and republishes unconfirmed ones after an owner change.
    pub(super) fn recover_wills(&mut self) {
        for pending in self.record.pending_wills.clone() {
            if pending.sent {
                self.after_reply(publish_effect(&pending, self.now));
            } else {
                let PendingWill { epoch, due_at, .. } = pending;
                let delay_max = Duration::from_secs(pending.will.delay_seconds.into());
                let remaining = due_at.since(self.now).min(delay_max);
                self.after_reply(Effect::Schedule {
                    after: remaining,
                    timer: Timer::WillDue { epoch, due: due_at },
                });
            }
        }
    }

    fn push_pending_will(&mut self, pending: PendingWill) {
        let wills = &mut self.record.pending_wills;
        if wills.len() >= PENDING_WILLS_MAX {
            wills.remove(0);
        }
        wills.push(pending);
        self.mark_durable();
    }

    /// Emits the publish effect for a will, once.
    pub(super) fn send_will(&mut self, epoch: SessionEpoch) {
        let now = self.now;
        let wills = &mut self.record.pending_wills;
        let Some(pending) = wills
            .iter_mut()
            .find(|will| will.epoch == epoch && !will.sent)
        else {
            return;
        };

        pending.sent = true;
        // A grace period sends a will late, and a session's end sends it early. Connects wait from now.
        pending.due_at = now;
        let effect = publish_effect(pending, now);
        self.mark_durable();
        self.after_reply(effect);
    }

    /// Publishes the will of a connection whose record is being deleted.
    pub(super) fn send_last_will(&mut self, session: &Session) {
        if let Some(will) = session.will.clone() {
            self.schedule_will(session.epoch, will, self.now, 0);
        }
    }

    pub(super) fn will_published(&mut self, epoch: SessionEpoch) {
        let wills = &mut self.record.pending_wills;
        let count_before = wills.len();
        wills.retain(|pending| pending.epoch != epoch || !pending.sent);
        if wills.len() != count_before {
            self.mark_durable();
        }
    }
}

fn publish_effect(pending: &PendingWill, now: Timestamp) -> Effect {
    let mut message = pending.will.message.clone();
    message.received_at = now;
    message.expires_at = pending
        .will
        .expiry_seconds
        .map(|seconds| now + Duration::from_secs(seconds.into()));
    Effect::PublishWill {
        epoch: pending.epoch,
        message,
    }
}
