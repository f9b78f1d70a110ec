//! Presence after gateway failures, and recovery of records by a new shard owner.

use super::{
    DisconnectReason, Evidence, GatewayStatus, Kind, LastError, Link, Presence, Reason, Timer,
    machine::RecordUpdate,
};
use crate::{ids::SessionEpoch, time::Timestamp};

/// Maximum length of a stored error message.
const ERROR_BYTES_MAX: usize = 256;

impl RecordUpdate<'_> {
    /// Marks the client stale for the grace period. Not persisted, because a new owner detects the
    /// failure itself.
    pub(super) fn gateway_lost(&mut self, epoch: SessionEpoch) {
        self.mark_lost(epoch, Evidence::GatewayGone, self.now);
    }

    fn mark_lost(&mut self, epoch: SessionEpoch, evidence: Evidence, lost_at: Timestamp) {
        let Some(session) = self.session_for_epoch(epoch) else {
            return;
        };
        if session.link != Link::Up {
            return;
        }
        session.link = Link::Lost { since: lost_at };
        self.set_presence(Presence::Stale, Reason::GatewayLost, evidence);
        self.record.since = self.record.since.min(lost_at);
        self.mark_in_memory();
        self.schedule_grace_expiry(epoch, lost_at);
    }

    /// Marks a client offline if it is still lost when the grace period ends.
    pub(super) fn on_grace_expired(&mut self, epoch: SessionEpoch, lost_at: Timestamp) {
        let expected_link = Link::Lost { since: lost_at };
        if self
            .session_for_epoch(epoch)
            .is_some_and(|session| session.link == expected_link)
        {
            let evidence = self.record.evidence;
            self.set_presence(Presence::Offline, Reason::GatewayLost, evidence);
            self.end_connection(DisconnectReason::ConnectionLost, lost_at, true);
        }
    }

    fn schedule_grace_expiry(&mut self, epoch: SessionEpoch, since: Timestamp) {
        self.schedule(
            since,
            self.rules.grace_period,
            Timer::GraceExpired { epoch, since },
        );
    }

    /// Handles traffic on a stale client's connection.
    pub(super) fn on_traffic(&mut self, epoch: SessionEpoch) {
        let Some(session) = self.session_for_epoch(epoch) else {
            return;
        };
        if matches!(session.link, Link::Down { .. }) {
            return;
        }

        session.link = Link::Up;
        self.record.last_seen = Some(self.now);
        match self.record.presence {
            // The shard owner tracks the last-seen time in memory.
            Presence::Online => {},
            Presence::Stale => {
                self.mark_in_memory();
                self.set_presence(Presence::Online, Reason::HeardAgain, Evidence::Traffic);
            },
            Presence::Offline | Presence::Never => {
                self.mark_durable();
                self.set_presence(Presence::Online, Reason::HeardAgain, Evidence::Traffic);
            },
        }
    }

    /// Reschedules timers and reassesses the connection of a stored record. Persists nothing, so
    /// the next owner repeats the work after a crash.
    pub(super) fn recover(&mut self, gateway: GatewayStatus) {
        self.recover_wills();
        let Some(session) = &self.record.session else {
            self.schedule_app_removal();
            return;
        };

        let epoch = session.epoch;
        match session.link {
            Link::Up => match gateway {
                GatewayStatus::Gone { since } => {
                    self.mark_lost(epoch, Evidence::OwnerRestarted, since);
                },
                GatewayStatus::Unconfirmed | GatewayStatus::Confirmed => {},
            },
            Link::Lost { .. } if gateway == GatewayStatus::Unconfirmed => {
                self.reset_lost_link(epoch);
            },
            Link::Lost { since } => self.schedule_grace_expiry(epoch, since),
            Link::Down { .. } => self.schedule_session_expiry(),
        }
    }

    /// Resets a lost connection whose gateway is alive. The stored state may be so old that the
    /// grace period seems over although the client is online.
    fn reset_lost_link(&mut self, epoch: SessionEpoch) {
        if let Some(session) = self.session_for_epoch(epoch) {
            session.link = Link::Up;
            self.mark_in_memory();
        }
    }

    /// Schedules the deletion of an app's record, because apps keep using new client IDs.
    pub(super) fn schedule_app_removal(&mut self) {
        if self.record.kind == Kind::App && !self.record.listed {
            let timer = Timer::Forget {
                epoch: self.record.epoch,
            };
            self.schedule(self.record.since, self.rules.retention, timer);
        }
    }

    /// Returns whether a disconnected app's record can be deleted. Reschedules the timer if a will
    /// is pending.
    pub(super) fn check_removable(&mut self, epoch: SessionEpoch) -> bool {
        let record = &self.record;
        let is_unused = record.kind == Kind::App && !record.listed && record.session.is_none();
        if !is_unused || record.epoch != epoch {
            return false;
        }
        if record.pending_wills.is_empty() {
            return true;
        }
        // Keep the record until the will's publication is confirmed.
        self.schedule(self.now, self.rules.retention, Timer::Forget { epoch });
        false
    }

    pub(super) fn record_error(&mut self, message: &str) {
        let end = message.floor_char_boundary(ERROR_BYTES_MAX);
        let message = message.get(..end).unwrap_or_default().to_owned();
        self.record.last_error = Some(LastError {
            at: self.now,
            message,
        });
        self.mark_durable();
    }

    pub(super) fn set_presence(&mut self, presence: Presence, reason: Reason, evidence: Evidence) {
        if self.record.presence != presence {
            self.record.since = self.now;
        }
        if matches!(evidence, Evidence::Connection | Evidence::Site) {
            self.record.relay_state = None;
        }
        self.record.presence = presence;
        self.record.reason = reason;
        self.record.evidence = evidence;
    }
}
