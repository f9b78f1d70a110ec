//! Stateless upload tickets. The UUID in an upload URL encodes its expiry and a signature, so any
//! node can verify it.
//!
//! From the most significant bit: 32 bits of expiry in seconds, 32 random bits, and 64 bits of an
//! HMAC over those and the rest of the path. Six bits are overwritten with the version and variant
//! of a random UUID, which cameras expect. The last three random bits hold the activity type, for
//! which the URL format has no other place.

use std::{fmt, time::Duration};

use ring::hmac;
use umbel_core::time::Timestamp;

/// Lifetime of an upload URL.
const TICKET_TTL: Duration = Duration::from_mins(15);
const FIXED_BITS_MASK: u128 = 0xf << 76 | 0b11 << 62;
const VERSION_AND_VARIANT: u128 = 0x4 << 76 | 0b10 << 62;
/// Known activity types. A ticket stores a 1-based index.
const ACTIVITIES: [&str; 6] = [
    "MOTION",
    "MOTION_ALL",
    "MOTION_SMART",
    "AUDIO",
    "AUDIO_ALL",
    "SOUND",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u128);

impl Ticket {
    /// Issues a ticket for these path segments.
    pub fn issue(
        key: &hmac::Key,
        path_parts: [&str; 3],
        now: Timestamp,
        random: u32,
        activity: Option<&str>,
    ) -> Self {
        let entry = (1_u32..)
            .zip(ACTIVITIES)
            .find(|(_, name)| Some(*name) == activity);
        let nonce_and_activity = (random & !0b111) | entry.map_or(0, |(code, _)| code);
        let high_bits =
            u128::from((now + TICKET_TTL).seconds()) << 96 | u128::from(nonce_and_activity) << 64;
        Self(high_bits).signed(key, path_parts)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let ticket = Self(u128::from_str_radix(&text.replace('-', ""), 16).ok()?);
        (ticket.to_string() == text).then_some(ticket)
    }

    /// Returns `true` if the ticket was issued for these path segments.
    pub fn is_for(self, key: &hmac::Key, path_parts: [&str; 3]) -> bool {
        self.signed(key, path_parts) == self
    }

    pub fn expires_at(self) -> Timestamp {
        Timestamp::from_millis((self.0 >> 96) as u64 * 1000)
    }

    /// The type of activity that it was issued for.
    pub fn activity(self) -> Option<&'static str> {
        let activity_code = (self.0 >> 64) & 0b111;
        let entry = (1_u128..)
            .zip(ACTIVITIES)
            .find(|(code, _)| *code == activity_code);
        entry.map(|(_, name)| name)
    }

    fn signed(self, key: &hmac::Key, path_parts: [&str; 3]) -> Self {
        let high_bits = (self.0 & !FIXED_BITS_MASK) >> 64;
        let tag = hmac::sign(
            key,
            format!("{high_bits}/{}", path_parts.join("/")).as_bytes(),
        );
        let tag_prefix = tag.as_ref().first_chunk().copied().unwrap_or_default();
        let bits = high_bits << 64 | u128::from(u64::from_be_bytes(tag_prefix));
        Self(bits & !FIXED_BITS_MASK | VERSION_AND_VARIANT)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{:032x}", self.0);
        for index in [20, 16, 12, 8] {
            text.insert(index, '-');
        }
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_a_uuid_bound_to_its_path_and_expiry() {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"one");
        let (parts, now) = (
            ["A", "activity", "a.zip"],
            Timestamp::from_millis(1_790_000_000_000),
        );
        let ticket = Ticket::issue(&key, parts, now, u32::MAX, Some("SOUND"));
        assert_eq!(ticket.activity(), Some("SOUND"));
        assert!(
            ticket.to_string().starts_with("6ab13f04-ffff-4ffe-"),
            "{ticket}"
        );
        assert_eq!(Ticket::parse(&ticket.to_string()), Some(ticket));
        assert_eq!(Ticket::parse(&ticket.to_string().to_uppercase()), None);
        assert_eq!(ticket.expires_at(), now + Duration::from_mins(15));
        assert!(ticket.is_for(&key, parts));
        assert!(!ticket.is_for(&key, ["B", "activity", "a.zip"]));
        assert!(!ticket.is_for(&hmac::Key::new(hmac::HMAC_SHA256, b"other"), parts));
        for bit in 0..128 {
            assert!(!Ticket(ticket.0 ^ 1 << bit).is_for(&key, parts), "{bit}");
        }
    }
}
