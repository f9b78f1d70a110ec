//! What is due before a certificate ends, and long after.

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
/// So long after its end a certificate is still known, whatever it was worth.
pub const KEPT_AFTER_END: Duration = DAY.saturating_mul(90);

/// How soon a certificate ends. The order is part of the format on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Within {
    /// A device that renews by itself would have done it.
    Month,
    /// Somebody has to see to it now.
    Week,
}

impl Within {
    /// All of them, the longest first.
    pub const ALL: [Self; 2] = [Self::Month, Self::Week];

    const fn days(self) -> u32 {
        match self {
            Self::Month => 30,
            Self::Week => 7,
        }
    }

    /// As metrics name it.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Month => "30d",
            Self::Week => "7d",
        }
    }
}

impl Certificate {
    /// Whether nobody has to know it any more.
    pub fn is_over(&self, now: Timestamp) -> bool {
        self.not_after + KEPT_AFTER_END <= now || self.has_waited_in_vain(now)
    }

    /// How soon its device is locked out, if that is soon. One that lives for weeks only ends soon in its last third: its device
    /// renews it when two thirds are over.
    pub fn ends_within(&self, now: Timestamp) -> Option<Within> {
        let lets_in = self.status == Status::Active && self.device.is_some();
        if !lets_in || self.not_after <= now {
            return None;
        }
        let left = self.not_after.since(now);
        let is_late = left <= self.not_after.since(self.not_before) / 3;
        let mut all = Within::ALL.into_iter().rev();
        all.find(|within| is_late && left <= DAY * within.days())
    }

    /// What somebody is to be told now, who was not told before.
    pub fn warning(&self, now: Timestamp) -> Option<Within> {
        let within = self.ends_within(now);
        within.filter(|_| within > self.warned)
    }
}

/// What watchers are told of a certificate that ends soon. Its topic stands beside those of presence.
pub fn expiring(
    device: &DeviceId,
    id: &CertificateId,
    ends_at: Timestamp,
    now: Timestamp,
) -> Message {
    let mut body = r#"{"thingName":"#.to_owned();
    write_string(&mut body, device.as_str());
    body.push_str(r#","timestamp":"#);
    write_display(&mut body, now.millis());
    body.push_str(r#","eventType":"expiring","certificateId":"#);
    write_string(&mut body, &id.to_string());
    body.push_str(r#","expiresAt":"#);
    write_display(&mut body, ends_at.millis());
    body.push('}');
    let topic = format!("$aws/events/certificates/expiring/{device}");
    Message::from_cluster(topic, body.into(), Qos::AtLeastOnce, now)
}
