//! Wills: published once after an unclean disconnect, or not at all.
//!
//! When the connection ends, the will moves from the session to the record's pending wills until
//! the caller confirms its publication. The record is persisted before anything is published.

use std::time::Duration;

use super::{Effect, PendingWill, Session, Timer, Will, machine::RecordUpdate};
use crate::{ids::SessionEpoch, time::Timestamp};

/// Maximum pending wills per record. More than one is rare, because each waits only for a
/// confirmation. Beyond the limit, the oldest is assumed to be published.
const PENDING_WILLS_MAX: usize = 8;

impl RecordUpdate<'_> {
    /// A reconnect cancels a delayed will, unless the will was due or its session is over (MQTT-3.1.3-9).
    pub(super) fn settle_delayed_wills(&mut self, resumed: bool) {
        let now = self.now;
        let wills = &mut self.record.pending_wills;
        wills.retain(|pending| pending.sent || pending.due <= now || !resumed);
        let due: Vec<_> = wills
            .iter()
            .filter(|pending| !pending.sent)
            .map(|pending| pending.epoch)
            .collect();
        for epoch in due {
            self.send_will(epoch);
        }
    }

    pub(super) fn will_due(&mut self, epoch: SessionEpoch, due: Timestamp) {
        let wills = &self.record.pending_wills;
        if wills
            .iter()
            .any(|pending| pending.epoch == epoch && pending.due == due)
        {
            self.send_will(epoch);
        }
    }

    /// Sends the will of a connection that ended at `closed`, or waits until it is due.
    pub(super) fn schedule_will(
        &mut self,
        epoch: SessionEpoch,
        will: Will,
        closed: Timestamp,
        wait: u32,
    ) {
        let due = closed + Duration::from_secs(wait.into());
        self.push_pending_will(PendingWill {
            epoch,
            will,
            due,
            sent: false,
        });
        if due > self.now {
            self.schedule(closed, due.since(closed), Timer::WillDue { epoch, due });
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
                let PendingWill { epoch, due, .. } = pending;
                let longest = Duration::from_secs(pending.will.delay.into());
                let after = due.since(self.now).min(longest);
                self.after_reply(Effect::Schedule {
                    after,
                    what: Timer::WillDue { epoch, due },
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
        let before = wills.len();
        wills.retain(|pending| pending.epoch != epoch || !pending.sent);
        if wills.len() != before {
            self.mark_durable();
        }
    }
}

fn publish_effect(pending: &PendingWill, now: Timestamp) -> Effect {
    let mut message = pending.will.message.clone();
    message.received_at = now;
    message.expires_at = pending
        .will
        .expiry
        .map(|seconds| now + Duration::from_secs(seconds.into()));
    Effect::PublishWill {
        epoch: pending.epoch,
        message,
    }
}
