//! Expiry warnings, and retention of expired certificates.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Certificate, CertificateId, Status};
use crate::{
    ids::DeviceId,
    json::{write_display, write_string},
    message::{Message, Qos},
    time::Timestamp,
};

const DAY: Duration = Duration::from_hours(24);
/// Time for which a record is kept after expiry, regardless of status.
pub const EXPIRED_RETENTION: Duration = DAY.saturating_mul(90);

/// An expiry warning level. The variant order is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ExpiryWindow {
    /// A device with automatic renewal should have renewed by now.
    Month,
    /// An operator must act now.
    Week,
}

impl ExpiryWindow {
    /// Longest first.
    pub const ALL: [Self; 2] = [Self::Month, Self::Week];

    const fn days(self) -> u32 {
        match self {
            Self::Month => 30,
            Self::Week => 7,
        }
    }

    /// Returns the metric label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Month => "30d",
            Self::Week => "7d",
        }
    }
}

impl Certificate {
    /// Returns whether the record can be deleted.
    pub fn is_purgeable(&self, now: Timestamp) -> bool {
        self.not_after + EXPIRED_RETENTION <= now || self.has_activation_timed_out(now)
    }

    /// Returns the warning level if expiry will soon lock the device out. Applies only in the last
    /// third of the lifetime, because devices renew after two thirds.
    pub fn expiry_window(&self, now: Timestamp) -> Option<ExpiryWindow> {
        let is_in_use = self.status == Status::Active && self.device.is_some();
        if !is_in_use || self.not_after <= now {
            return None;
        }
        let remaining = self.not_after.since(now);
        let is_in_last_third = remaining <= self.not_after.since(self.not_before) / 3;
        let mut windows = ExpiryWindow::ALL.into_iter().rev();
        windows.find(|window| is_in_last_third && remaining <= DAY * window.days())
    }

    /// Returns the warning to send, unless it was already sent.
    pub fn due_warning(&self, now: Timestamp) -> Option<ExpiryWindow> {
        let window = self.expiry_window(now);
        window.filter(|_| window > self.warned)
    }
}

/// Builds the event for an expiring certificate. Like presence events, it is published under
/// `$aws/events`.
pub fn expiring_event(
    device: &DeviceId,
    id: &CertificateId,
    expires_at: Timestamp,
    now: Timestamp,
) -> Message {
    let mut body = r#"{"thingName":"#.to_owned();
    write_string(&mut body, device.as_str());
    body.push_str(r#","timestamp":"#);
    write_display(&mut body, now.millis());
    body.push_str(r#","eventType":"expiring","certificateId":"#);
    write_string(&mut body, &id.to_string());
    body.push_str(r#","expiresAt":"#);
    write_display(&mut body, expires_at.millis());
    body.push('}');

    let topic = format!("$aws/events/certificates/expiring/{device}");
    Message::from_cluster(topic, body.into(), Qos::AtLeastOnce, now)
}
