//! Shared subscriptions: which member of a group gets a message, and what becomes of what an ended member held.
//!
//! # The rule
//! Each message for a group has exactly one holder. Until it is acknowledged to its publisher, that is the publisher,
//! which sends it again. From then on it is the session of the member that took it: a durable session has it in the log of
//! its shard, a session that ends with its connection has it in the memory of its gateway, until its client acknowledges it.
//! When a session ends, whoever ended it, what its client had not acknowledged goes to another member by the same choice,
//! and stays where it is until that one has it; only a QoS 2 message that was sent already goes to nobody else
//! (MQTT-4.8.2-5). Members on all nodes take turns. Connected ones whose window has room come first, then connected ones,
//! then durable sessions without a connection. If members exist and the queues of all are full, a client's message waits for
//! a moment while one is connected; else it is dropped, as for any other subscriber. What waits for a durable session without
//! a connection goes to a connected member as soon as one has room; what its client may have been sent already stays for half a
//! minute first, and for good if it is of QoS 2. Only if there is no member at all is
//! there no matching subscriber.
//!
//! Pure: the broker asks, and tells what it was answered.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use crate::{message::Qos, topic::mix};

/// Somewhere in the cluster where members of a group are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<P> {
    /// Names it.
    pub at: P,
    /// How many members are connected, as far as is known; 0: there are only durable sessions without a connection.
    pub connected: u32,
}

/// How ready a member is. The lowest comes first; a place is asked for members up to a standing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Connected, with room in its window.
    Free,
    /// Connected, and as much unacknowledged as it takes: the message waits in its queue.
    Busy,
    /// A durable session without a connection: the message waits in storage.
    Away,
}

/// What a place answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A member has it.
    Taken,
    /// No such member is there.
    Nobody,
    /// There are members, and none has room for it.
    Full,
    /// It could not be asked: nothing was done.
    NotNow,
    /// A member may have it.
    Unknown,
}

/// What is known when every place was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A member has it.
    Taken,
    /// The group has no member.
    NoMember,
    /// There are members, and the queues of all are full: ask again, or refuse.
    Full,
    /// Some place did not say: ask again, or refuse.
    Undecided,
}

/// The search for a member that takes one message.
#[derive(Clone, Debug)]
pub struct Search<P> {
    is_exactly_once: bool,
    /// It may have the message: if that must not be taken twice, nobody else is asked.
    suspect: Option<P>,
    next: VecDeque<(P, Standing)>,
    verdict: Verdict,
}

impl<P: Copy + Eq> Search<P> {
    /// For a message of this quality of service.
    pub const fn new(qos: Qos) -> Self {
        Self {
            is_exactly_once: matches!(qos, Qos::ExactlyOnce),
            suspect: None,
            next: VecDeque::new(),
            verdict: Verdict::NoMember,
        }
    }

    /// Begins a round among the places where members are now. `draw` decides whose turn it is: each connected member has the
    /// same chance, wherever it is.
    pub fn begin(&mut self, places: &[Place<P>], draw: u64) {
        self.next.clear();
        self.verdict = Verdict::NoMember;
        if let Some(suspect) = self.suspect {
            self.next.push_back((suspect, Standing::Away));
            return;
        }
        let order = in_turn(places, draw);
        let connected = order.iter().filter(|place| place.connected > 0);
        let free = connected.map(|place| (place.at, Standing::Free));
        let all = order.iter().map(|place| (place.at, Standing::Away));
        self.next.extend(free.chain(all));
    }

    /// Which place is asked next, and for members up to which standing. `None`: the round is over, see [`Self::verdict`].
    pub fn next_step(&mut self) -> Option<(P, Standing)> {
        self.next.pop_front()
    }

    /// Takes the answer of a place.
    pub fn hear(&mut self, (place, worst): (P, Standing), answer: Answer) {
        let verdict = match answer {
            Answer::Taken => {
                self.next.clear();
                Verdict::Taken
            },
            // a place that had nobody with room is asked for all of its members later
            Answer::Nobody | Answer::Full if worst == Standing::Free => return,
            Answer::Nobody => {
                if self.suspect == Some(place) {
                    self.suspect = None; // its member is gone, and the session's end decided about the message
                    Verdict::Undecided
                } else {
                    return;
                }
            },
            Answer::Full => Verdict::Full,
            Answer::NotNow => Verdict::Undecided,
            Answer::Unknown => {
                if self.is_exactly_once {
                    self.suspect = Some(place);
                    self.next.clear();
                }
                Verdict::Undecided
            },
        };
        self.verdict = match (self.verdict, verdict) {
            (_, Verdict::Taken) => Verdict::Taken,
            (Verdict::Undecided, _) => Verdict::Undecided,
            (_, verdict) => verdict,
        };
    }

    /// What the round came to.
    pub const fn verdict(&self) -> Verdict {
        self.verdict
    }
}

/// All places, the one whose turn it is first. Those with connected members come before the others.
fn in_turn<P: Copy>(places: &[Place<P>], draw: u64) -> Vec<Place<P>> {
    let (mut near, mut rest): (Vec<Place<P>>, Vec<Place<P>>) =
        places.iter().partition(|place| place.connected > 0);
    let members: u64 = near.iter().map(|place| u64::from(place.connected)).sum();
    let mut left = mix(draw, 0).checked_rem(members).unwrap_or_default();
    let first = near.iter().position(|place| {
        let is_it = left < u64::from(place.connected);
        left = left.saturating_sub(u64::from(place.connected));
        is_it
    });
    near.rotate_left(first.unwrap_or_default());
    let count = rest.len() as u64;
    let first = mix(draw, 1).checked_rem(count).unwrap_or_default();
    rest.rotate_left(usize::try_from(first).unwrap_or_default());
    near.append(&mut rest);
    near
}

/// Whether a message that a member had not acknowledged when its session ended goes to another member. `was_sent`: its
/// client may have it.
pub const fn goes_on(qos: Qos, was_sent: bool) -> bool {
    match qos {
        Qos::AtMostOnce => false,
        Qos::AtLeastOnce => true,
        Qos::ExactlyOnce => !was_sent, // MQTT-4.8.2-5
    }
}
