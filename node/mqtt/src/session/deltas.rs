//! Keeps the versions of a device's deltas increasing on one connection.
//!
//! A resend can repeat a delta that the device has. A former shard owner can deliver a delta after a
//! newer one. Each delta is complete, so the connection skips both.

use std::time::Duration;

use umbel_actors::Missed;
use umbel_core::{ids::ClientId, message::Message, shadow::ShadowKind, time::Timestamp};

use crate::broker::resend::resend_source;

/// Shadows tracked per connection. The one with the oldest delta is forgotten first.
const SHADOWS_MAX: usize = 64;
/// Shorter than the life of a tombstone, after which a shadow starts at version 1 again.
const RETENTION: Duration = Duration::from_hours(24);

#[derive(Debug, Default)]
pub(super) struct SentDeltas(Vec<Delta>);

#[derive(Debug)]
pub(super) struct Delta {
    shadow: ShadowKind,
    version: u64,
    published_at: Timestamp,
    may_repeat: bool,
}

impl Delta {
    /// Returns `None` unless the message is a delta of the client's own device.
    pub(super) fn parse(client: &ClientId, message: &Message) -> Option<Self> {
        let (device, Missed::Delta(shadow)) = resend_source(message)? else {
            return None;
        };
        if device.as_str() != client.as_str() {
            return None;
        }
        Some(Self {
            shadow,
            version: parse_delta_version(&message.payload)?,
            published_at: message.received_at,
            may_repeat: false,
        })
    }
}

impl SentDeltas {
    pub(super) fn covers(&self, delta: &Delta) -> bool {
        self.0.iter().any(|sent| {
            sent.shadow == delta.shadow
                && delta.published_at.since(sent.published_at) < RETENTION
                && (delta.version < sent.version
                    || delta.version == sent.version && !sent.may_repeat)
        })
    }

    pub(super) fn insert(&mut self, delta: Delta) {
        self.0.retain(|sent| sent.shadow != delta.shadow);
        if self.0.len() == SHADOWS_MAX {
            self.0.remove(0);
        }
        self.0.reserve_exact(1);
        self.0.push(delta);
    }

    /// Lets a new subscription get the current deltas again.
    pub(super) fn allow_repeats(&mut self) {
        for sent in &mut self.0 {
            sent.may_repeat = true;
        }
    }
}

/// Reads the version without parsing the state. It is the first field of the delta of an update, and
/// the last field of a rebuilt delta.
fn parse_delta_version(payload: &[u8]) -> Option<u64> {
    let fields = payload.strip_prefix(b"{")?.strip_suffix(b"}")?;
    let mut fields = fields.split(|byte| *byte == b',');
    let mut first_and_last = [fields.next(), fields.next_back()].into_iter().flatten();
    let digits = first_and_last.find_map(|field| field.strip_prefix(br#""version":"#))?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
