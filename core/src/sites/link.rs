//! The state that each side keeps about its peer: identity, sync progress and health.

use std::{ops::AddAssign, time::Duration};

use serde::{Deserialize, Serialize};

use super::SyncSide;
use crate::{device::LastError, time::Timestamp};

/// A site is silent after this many missed exchanges plus `GRACE`, which allows for the duration of
/// an exchange.
const MISSED_EXCHANGES_MAX: u32 = 3;
const GRACE: Duration = Duration::from_secs(5);
/// Maximum length of a stored error message.
const ERROR_BYTES_MAX: usize = 512;

/// SHA-256 of a secret.
pub type Digest = [u8; 32];

/// The sync schedule of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncSchedule {
    /// Interval between exchanges.
    #[serde(rename = "every")]
    pub period: Duration,
    /// Whether every change also triggers an immediate exchange.
    pub is_live: bool,
}

impl Default for SyncSchedule {
    fn default() -> Self {
        Self {
            period: Duration::from_mins(5),
            is_live: false,
        }
    }
}

impl SyncSchedule {
    /// Maximum configurable interval.
    pub const INTERVAL_MAX: Duration = Duration::from_hours(24);
    /// Long-poll timeout for a live site. Shorter than the idle timeout of proxies.
    pub const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

    /// The longest time between two exchanges.
    pub fn interval(self) -> Duration {
        let max_interval = if self.is_live {
            Self::LONG_POLL_TIMEOUT
        } else {
            Self::INTERVAL_MAX
        };
        self.period.min(max_interval)
    }

    fn silence_timeout(self) -> Duration {
        self.interval() * MISSED_EXCHANGES_MAX + GRACE
    }
}

/// An issued join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Digest of the token's secret.
    pub digest: Digest,
    pub expires_at: Timestamp,
}

/// A site's settings for connecting to the cloud.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudEndpoint {
    /// API URLs, tried in order.
    pub urls: Vec<String>,
    /// The only trusted CA, in PEM. Defaults to the system trust store.
    pub ca: Option<String>,
    /// The site's credential, encrypted. It does not expire.
    pub secret: String,
}

/// The local side of a link, with its credentials. The variant order is part of the serialized
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Accepts connections from a site.
    Cloud {
        /// The join token. Stays valid until the first exchange, so that a join can be retried if
        /// its response was lost.
        invitation: Option<Invitation>,
        /// Digest of the joined site's secret.
        credential: Option<Digest>,
    },
    /// Connects to the cloud.
    Site(CloudEndpoint),
}

/// The status that a site sends with each batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchHeader {
    /// Sequence number of the last response that the site applied.
    #[serde(rename = "number")]
    pub sequence: u64,
    /// Changes when the site is restored from a backup.
    #[serde(rename = "restores")]
    pub restore_marker: u64,
    #[serde(rename = "pace")]
    pub schedule: SyncSchedule,
    /// Current time on the site's clock.
    pub now: Timestamp,
    /// Number of changes queued after this batch.
    #[serde(rename = "waiting")]
    pub pending_changes: u64,
    pub last_error: Option<LastError>,
}

/// Changes waiting to be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Number of items.
    pub count: u64,
    /// Time of the last change to the item that has waited longest.
    pub oldest: Option<Timestamp>,
}

impl AddAssign for Backlog {
    fn add_assign(&mut self, other: Self) {
        self.count += other.count;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

/// Health of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// A token was issued, but no site has joined.
    Invited,
    /// Exchanges occur on schedule.
    Connected,
    /// Exchanges occur on schedule, but a change has been queued for more than three intervals.
    Behind,
    /// The last exchange failed.
    Failing,
    /// Three exchanges were missed.
    Silent,
}

impl State {
    /// The name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Invited => "invited",
            Self::Connected => "connected",
            Self::Behind => "behind",
            Self::Failing => "failing",
            Self::Silent => "silent",
        }
    }
}

/// One side's state of a site link. Its layout is part of the storage format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub role: Role,
    #[serde(rename = "pace")]
    pub schedule: SyncSchedule,
    pub joined_at: Timestamp,
    /// Changes when the sides no longer know each other's state, which triggers a full resync.
    pub generation: u64,
    /// The generation whose full resync has been queued.
    #[serde(rename = "filled")]
    pub queued_generation: u64,
    /// Sequence number of the cloud's responses.
    #[serde(rename = "number")]
    pub sequence: u64,
    /// Cloud only: the last known restore markers of the site and the cloud.
    #[serde(rename = "restores")]
    pub restore_markers: (u64, u64),
    /// The last time the site emptied its backlog.
    pub last_exchange: Option<Timestamp>,
    pub last_error: Option<LastError>,
    /// Whether the last exchange failed.
    pub is_failing: bool,
    /// The peer's last reported backlog.
    #[serde(rename = "to_receive")]
    pub peer_backlog: u64,
    /// Offset of the peer's clock, including network delay. Positive if the peer is ahead.
    pub clock_offset_ms: i64,
    /// Number of changes sent.
    pub sent: u64,
    /// Number of changes received.
    pub received: u64,
    /// Site only: number of manually requested exchanges.
    #[serde(rename = "requested")]
    pub requested_exchanges: u64,
    /// The last requested exchange that has finished.
    #[serde(rename = "served")]
    pub finished_exchange: u64,
    /// Site only: the last event that the cloud has received, per shard.
    #[serde(rename = "events")]
    pub event_cursors: Vec<u64>,
    /// Cloud only: whether the devices are marked as belonging to a silent site. `None` during the
    /// transition.
    #[serde(rename = "shown_silent")]
    pub is_marked_silent: Option<bool>,
    /// Set when the link has been ended and its rows are being deleted.
    pub left_at: Option<Timestamp>,
}

impl Link {
    /// A larger offset indicates a wrong clock. A smaller one may be network delay.
    pub const CLOCK_OFFSET_MS_MAX: u64 = 60_000;

    pub fn new(role: Role, now: Timestamp) -> Self {
        Self {
            role,
            schedule: SyncSchedule::default(),
            joined_at: now,
            generation: 0,
            queued_generation: 0,
            sequence: 0,
            restore_markers: (0, 0),
            last_exchange: None,
            last_error: None,
            is_failing: false,
            peer_backlog: 0,
            clock_offset_ms: 0,
            sent: 0,
            received: 0,
            requested_exchanges: 0,
            finished_exchange: 0,
            event_cursors: Vec::new(),
            is_marked_silent: Some(false),
            left_at: None,
        }
    }

    pub const fn side(&self) -> SyncSide {
        match self.role {
            Role::Cloud { .. } => SyncSide::Cloud,
            Role::Site(_) => SyncSide::Site,
        }
    }

    /// Whether a site has joined and has not left.
    pub const fn is_joined(&self) -> bool {
        let awaits_join = matches!(
            self.role,
            Role::Cloud {
                credential: None,
                ..
            }
        );
        !awaits_join && self.left_at.is_none()
    }

    /// Whether `secret_digest` is the digest of the joined site's secret.
    pub fn verify_secret(&self, secret_digest: &Digest) -> bool {
        let Role::Cloud { credential, .. } = &self.role else {
            return false;
        };
        self.is_joined() && credential.as_ref() == Some(secret_digest)
    }

    /// Accepts a join, replacing any site that joined before. Returns whether the token was valid.
    pub fn accept_join(
        &mut self,
        token_digest: &Digest,
        secret_digest: Digest,
        now: Timestamp,
    ) -> bool {
        let Role::Cloud {
            invitation: Some(invitation),
            credential,
        } = &mut self.role
        else {
            return false;
        };
        if invitation.digest != *token_digest
            || now >= invitation.expires_at
            || self.left_at.is_some()
        {
            return false;
        }

        *credential = Some(secret_digest);
        self.joined_at = now;
        self.sequence = 0;
        self.last_exchange = None;
        self.start_full_resync(now);
        true
    }

    /// Records that the cloud has applied a batch. Starts a full resync if either side has
    /// regressed, as happens when it is restored from a backup or its data directory is rolled
    /// back.
    pub fn record_batch(&mut self, header: &BatchHeader, restore_markers: u64, now: Timestamp) {
        let restore_markers = (header.restore_marker, restore_markers);

        // The site is one behind if the last response was lost.
        let is_in_sequence =
            (self.sequence.saturating_sub(1)..=self.sequence).contains(&header.sequence);
        if !is_in_sequence || (self.sequence > 0 && restore_markers != self.restore_markers) {
            self.start_full_resync(now);
        }
        if let (0, Role::Cloud { invitation, .. }) = (self.sequence, &mut self.role) {
            *invitation = None;
        }

        self.sequence = header.sequence.saturating_add(1);
        self.restore_markers = restore_markers;
        self.schedule = header.schedule;
        self.record_peer_status(header.pending_changes, header.now, now);
        if let Some(error) = &header.last_error {
            self.record_error(&error.message, error.at);
        }
        if header.pending_changes == 0 {
            self.last_exchange = Some(now);
        }
    }

    /// Records the peer's backlog and clock offset.
    pub fn record_peer_status(
        &mut self,
        pending_changes: u64,
        peer_time: Timestamp,
        now: Timestamp,
    ) {
        let offset_ms = i128::from(peer_time.millis()) - i128::from(now.millis());
        self.clock_offset_ms = i64::try_from(offset_ms).unwrap_or(i64::MAX);
        self.peer_backlog = pending_changes;
    }

    /// Site only: records a finished exchange. `exchange_number` is the request count at its start.
    pub fn record_exchange(&mut self, failure: Option<&str>, exchange_number: u64, now: Timestamp) {
        self.finished_exchange = exchange_number;
        self.is_failing = failure.is_some();
        match failure {
            Some(message) => self.record_error(message, now),
            None => self.last_exchange = Some(now),
        }
    }

    fn record_error(&mut self, message: &str, at: Timestamp) {
        let message = message.get(..message.floor_char_boundary(ERROR_BYTES_MAX));
        let message = message.unwrap_or_default().replace(char::is_control, " ");
        self.last_error = Some(LastError { at, message });
    }

    /// Starts a new generation. Generations are never reused, even after a restore.
    fn start_full_resync(&mut self, now: Timestamp) {
        self.generation = self.generation.saturating_add(1).max(now.millis());
    }

    /// Time since the last exchange, or since the join if there was none.
    pub fn time_since_exchange(&self, now: Timestamp) -> Duration {
        now.since(self.last_exchange.unwrap_or(self.joined_at))
    }

    /// Whether the site has been silent for so long that the state of its devices is unknown.
    pub fn is_silent(&self, now: Timestamp) -> bool {
        self.time_since_exchange(now) > self.schedule.silence_timeout()
    }

    /// The health of the link, given the local backlog.
    pub fn state(&self, backlog: Backlog, now: Timestamp) -> State {
        let is_late = |oldest| now.since(oldest) > self.schedule.silence_timeout();
        if !self.is_joined() {
            State::Invited
        } else if self.is_failing {
            State::Failing
        } else if self.is_silent(now) {
            State::Silent
        } else if backlog.oldest.is_some_and(is_late) {
            State::Behind
        } else {
            State::Connected
        }
    }
}
