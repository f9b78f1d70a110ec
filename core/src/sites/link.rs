//! What each end remembers of the other: who it is, how far they came, and how it went.

use std::{ops::AddAssign, time::Duration};

use serde::{Deserialize, Serialize};

use super::End;
use crate::{device::LastError, time::Timestamp};

/// A site that misses so many exchanges is silent, and so much later: an exchange takes its time.
const MISSED: u32 = 3;
const GRACE: Duration = Duration::from_secs(5);
/// Bytes of the text of a failure.
const ERROR_BYTES_MAX: usize = 512;

/// SHA-256 of a secret.
pub type Digest = [u8; 32];

/// How often a site dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// Between two exchanges.
    pub every: Duration,
    /// Whether each change begins one at once, too.
    pub is_live: bool,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            every: Duration::from_mins(5),
            is_live: false,
        }
    }
}

impl Pace {
    /// Longest that may be asked for.
    pub const EVERY_MAX: Duration = Duration::from_hours(24);
    /// How long the cloud keeps a live site waiting for news: less than proxies let a request be silent.
    pub const WAIT: Duration = Duration::from_secs(20);

    /// The longest time between two exchanges.
    pub fn interval(self) -> Duration {
        let longest = if self.is_live {
            Self::WAIT
        } else {
            Self::EVERY_MAX
        };
        self.every.min(longest)
    }

    fn patience(self) -> Duration {
        self.interval() * MISSED + GRACE
    }
}

/// A token that was given out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Of its secret.
    pub digest: Digest,
    /// When it is of no use any more.
    pub expires_at: Timestamp,
}

/// How a site reaches the cloud.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cloud {
    /// Addresses of its API, to be tried in turn.
    pub urls: Vec<String>,
    /// The only authority that is trusted there, in PEM; without one, those of the system.
    pub ca: Option<String>,
    /// What the site shows, sealed. It has no end.
    pub secret: String,
}

/// Which end this is, and what it needs for that. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It answers a site.
    Cloud {
        /// Who may join. It holds until the first exchange, so that a join whose answer was lost can be repeated.
        invitation: Option<Invitation>,
        /// Of the secret of the site that did.
        credential: Option<Digest>,
    },
    /// It dials.
    Site(Cloud),
}

/// What a site says of itself with each batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The number of the last answer that it took in.
    pub number: u64,
    /// Changes when it is restored from a backup.
    pub restores: u64,
    /// How often it dials.
    pub pace: Pace,
    /// Its time.
    pub now: Timestamp,
    /// Changes that wait behind this batch.
    pub waiting: u64,
    /// What went wrong last.
    pub last_error: Option<LastError>,
}

/// What is still to be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Items.
    pub count: u64,
    /// The last change of the one that has waited longest.
    pub oldest: Option<Timestamp>,
}

impl AddAssign for Backlog {
    fn add_assign(&mut self, other: Self) {
        self.count += other.count;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

/// How a link is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// There is a token, and nobody has joined.
    Invited,
    /// Exchanges come as they should.
    Connected,
    /// They do, and something has waited for longer than three of them.
    Behind,
    /// The last one failed.
    Failing,
    /// Three of them did not come.
    Silent,
}

impl State {
    /// The word of the API.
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

/// One end of the link of a site. Its form is part of what is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Which.
    pub role: Role,
    /// How often the site dials.
    pub pace: Pace,
    /// When it joined.
    pub joined_at: Timestamp,
    /// Changes when the ends cannot know what the other has: everything is sent then.
    pub generation: u64,
    /// The generation for which everything was queued.
    pub filled: u64,
    /// Counts the cloud's answers.
    pub number: u64,
    /// In the cloud: what the site and the cloud said last of their restores.
    pub restores: (u64, u64),
    /// When the site last had sent all that it had.
    pub last_exchange: Option<Timestamp>,
    /// What went wrong last.
    pub last_error: Option<LastError>,
    /// Whether that was the last exchange.
    pub is_failing: bool,
    /// Changes that waited at the other end when it said so last.
    pub to_receive: u64,
    /// How far the other end's clock is ahead, the time on the way included.
    pub clock_offset_ms: i64,
    /// Changes that were sent.
    pub sent: u64,
    /// Changes that came.
    pub received: u64,
    /// At the site: counts the exchanges that people asked for.
    pub requested: u64,
    /// The last of them that is over.
    pub served: u64,
    /// At the site: for each shard, the last event that the cloud has.
    pub events: Vec<u64>,
    /// In the cloud: whether the devices are shown as those of a silent site; `None` while that changes.
    pub shown_silent: Option<bool>,
    /// It was ended, and its rows are being removed.
    pub left_at: Option<Timestamp>,
}

impl Link {
    /// Clocks that differ by more are wrong: less may be the time on the way.
    pub const CLOCK_OFFSET_MS_MAX: u64 = 60_000;

    /// One over which nothing has gone yet.
    pub fn new(role: Role, now: Timestamp) -> Self {
        Self {
            role,
            pace: Pace::default(),
            joined_at: now,
            generation: 0,
            filled: 0,
            number: 0,
            restores: (0, 0),
            last_exchange: None,
            last_error: None,
            is_failing: false,
            to_receive: 0,
            clock_offset_ms: 0,
            sent: 0,
            received: 0,
            requested: 0,
            served: 0,
            events: Vec::new(),
            shown_silent: Some(false),
            left_at: None,
        }
    }

    /// Which end this is.
    pub const fn end(&self) -> End {
        match self.role {
            Role::Cloud { .. } => End::Cloud,
            Role::Site(_) => End::Site,
        }
    }

    /// Whether there are two ends.
    pub const fn is_joined(&self) -> bool {
        let is_waiting = matches!(
            self.role,
            Role::Cloud {
                credential: None,
                ..
            }
        );
        !is_waiting && self.left_at.is_none()
    }

    /// Whether this is the secret of the site.
    pub fn knows(&self, shown: &Digest) -> bool {
        let Role::Cloud { credential, .. } = &self.role else {
            return false;
        };
        self.is_joined() && credential.as_ref() == Some(shown)
    }

    /// Lets in who has the token, in the place of whoever joined before; whether it was good.
    pub fn admit(&mut self, token: &Digest, secret: Digest, now: Timestamp) -> bool {
        let Role::Cloud {
            invitation: Some(invitation),
            credential,
        } = &mut self.role
        else {
            return false;
        };
        if invitation.digest != *token || now >= invitation.expires_at || self.left_at.is_some() {
            return false;
        }
        *credential = Some(secret);
        (self.joined_at, self.number, self.last_exchange) = (now, 0, None);
        self.begin_anew(now);
        true
    }

    /// The cloud has taken in a batch. An end that knows less than it once said was restored, or its folder was put back.
    pub fn answer(&mut self, greeting: &Greeting, restores: u64, now: Timestamp) {
        let restores = (greeting.restores, restores);
        // One less: the last answer was lost.
        let is_in_step = (self.number.saturating_sub(1)..=self.number).contains(&greeting.number);
        if !is_in_step || (self.number > 0 && restores != self.restores) {
            self.begin_anew(now);
        }
        if let (0, Role::Cloud { invitation, .. }) = (self.number, &mut self.role) {
            *invitation = None;
        }
        self.number = greeting.number.saturating_add(1);
        (self.restores, self.pace) = (restores, greeting.pace);
        self.heard(greeting.waiting, greeting.now, now);
        if let Some(error) = &greeting.last_error {
            self.note(&error.message, error.at);
        }
        if greeting.waiting == 0 {
            self.last_exchange = Some(now);
        }
    }

    /// The other end said what it has still to send, and its time.
    pub fn heard(&mut self, waiting: u64, their_time: Timestamp, now: Timestamp) {
        let offset = i128::from(their_time.millis()) - i128::from(now.millis());
        self.clock_offset_ms = i64::try_from(offset).unwrap_or(i64::MAX);
        self.to_receive = waiting;
    }

    /// At the site: an exchange is over, which began when people had asked for so many.
    pub fn exchanged(&mut self, failure: Option<&str>, requested: u64, now: Timestamp) {
        (self.served, self.is_failing) = (requested, failure.is_some());
        match failure {
            Some(message) => self.note(message, now),
            None => self.last_exchange = Some(now),
        }
    }

    fn note(&mut self, message: &str, at: Timestamp) {
        let message = message.get(..message.floor_char_boundary(ERROR_BYTES_MAX));
        let message = message.unwrap_or_default().replace(char::is_control, " ");
        self.last_error = Some(LastError { at, message });
    }

    /// No generation comes twice, also after a restore.
    fn begin_anew(&mut self, now: Timestamp) {
        self.generation = self.generation.saturating_add(1).max(now.millis());
    }

    /// How long ago the last exchange was, or the join.
    pub fn silence(&self, now: Timestamp) -> Duration {
        now.since(self.last_exchange.unwrap_or(self.joined_at))
    }

    /// Whether nobody can say any more how the devices of the site are.
    pub fn is_silent(&self, now: Timestamp) -> bool {
        self.silence(now) > self.pace.patience()
    }

    /// How it is, with this much to send.
    pub fn state(&self, backlog: Backlog, now: Timestamp) -> State {
        let is_late = |oldest| now.since(oldest) > self.pace.patience();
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
