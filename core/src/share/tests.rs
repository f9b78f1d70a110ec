//! Property tests for shared subscriptions. In any history, a message acknowledged to the publisher
//! is either acknowledged by a member or still queued.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;

use super::{
    MemberReadiness::{Free, Offline},
    *,
};

const LOCATIONS: u8 = 3;
const WINDOW: usize = 2;
const QUEUE: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Event {
    Publish(Qos),
    Connect {
        member: u8,
        place: u8,
        durable: bool,
    },
    Disconnect(u8),
    /// A durable session expires, or is ended by its client or an operator.
    Expire(u8),
    /// The shard of a durable member changes owner. The member's queue moves with it.
    Move {
        member: u8,
        place: u8,
    },
    /// Toggles whether a location is reachable.
    TogglePartition(u8),
    /// Toggles whether a location's responses are lost. It still processes requests.
    ToggleResponseLoss(u8),
    Acknowledge(u8),
    /// Redelivers a message left by a member whose session ended.
    Redeliver,
}

#[derive(Clone, Debug)]
struct Member {
    place: u8,
    durable: bool,
    connected: bool,
    held: VecDeque<(u32, Qos, bool)>,
}

impl Member {
    fn standing(&self) -> MemberReadiness {
        match (self.connected, self.held.len() < WINDOW) {
            (true, true) => Free,
            (true, false) => MemberReadiness::Busy,
            (false, _) => Offline,
        }
    }

    /// Marks the messages within the in-flight window as sent.
    fn send(&mut self) {
        if self.connected {
            for entry in self.held.iter_mut().take(WINDOW) {
                entry.2 = true;
            }
        }
    }
}

#[derive(Debug, Default)]
struct Cluster {
    members: BTreeMap<u8, Member>,
    left: VecDeque<(u32, Qos)>,
    cut: BTreeSet<u8>,
    mute: BTreeSet<u8>,
    acknowledged: BTreeMap<u32, Qos>,
    done: BTreeSet<u32>,
    /// Messages in flight to a client whose session ended. They must not be redelivered to another
    /// member.
    given_up: BTreeSet<u32>,
    next: u32,
    turn: u64,
}

impl Cluster {
    fn places(&self) -> Vec<MemberPlacement<u8>> {
        let placement_at = |location| {
            let members = self
                .members
                .values()
                .filter(|member| member.place == location);
            let connected = members.clone().filter(|member| member.connected).count();
            (members.count() > 0).then_some(MemberPlacement {
                location,
                connected_count: u32::try_from(connected).unwrap_or(u32::MAX),
            })
        };
        (0..LOCATIONS).filter_map(placement_at).collect()
    }

    fn offer(
        &mut self,
        message: (u32, Qos),
        location: u8,
        worst_readiness: MemberReadiness,
    ) -> OfferResult {
        if self.cut.contains(&location) {
            return OfferResult::Unavailable;
        }
        let candidates = self.members.values_mut();
        let mut candidates: Vec<_> = candidates
            .filter(|member| member.place == location)
            .collect();
        if candidates
            .iter()
            .any(|member| member.held.iter().any(|entry| entry.0 == message.0))
        {
            return OfferResult::Taken; // retries are deduplicated
        }
        candidates.retain(|member| member.standing() <= worst_readiness);
        candidates.sort_by_key(|member| member.standing());
        let is_empty = candidates.is_empty();
        let Some(member) = candidates
            .into_iter()
            .find(|member| member.held.len() < QUEUE)
        else {
            return if is_empty {
                OfferResult::NoMember
            } else {
                OfferResult::Full
            };
        };
        member.held.push_back((message.0, message.1, false));
        member.send();
        if self.mute.contains(&location) {
            OfferResult::Unknown
        } else {
            OfferResult::Taken
        }
    }

    fn deliver(&mut self, message: (u32, Qos)) -> SearchOutcome {
        let mut search = MemberSearch::default();
        let (mut outcome, mut offers) = (SearchOutcome::Undecided, 0);
        for _ in 0..3 {
            self.turn += 1;
            search.begin(&self.places(), self.turn);
            while let Some(step) = search.next_step() {
                offers += 1;
                assert!(offers < 50, "a search ends");
                let result = self.offer(message, step.0, step.1);
                search.record_result(step.1, result);
            }
            outcome = search.outcome();
            if !matches!(outcome, SearchOutcome::Full | SearchOutcome::Undecided) {
                break;
            }
        }
        outcome
    }

    fn end_session(&mut self, member: u8) {
        let Some(ended) = self.members.remove(&member) else {
            return;
        };
        for (message, qos, was_sent) in ended.held {
            if should_reassign(qos, was_sent) {
                self.left.push_back((message, qos));
            } else {
                self.given_up.insert(message);
            }
        }
    }

    fn publish(&mut self, qos: Qos) {
        self.next += 1;
        let message = (self.next, qos);
        let verdict = self.deliver(message);
        assert_eq!(
            verdict == SearchOutcome::NoMember,
            self.members.is_empty(),
            "no matching subscriber must be reported only for an empty group"
        );
        if verdict == SearchOutcome::Taken {
            self.acknowledged.insert(message.0, qos);
        }
    }

    fn connect(&mut self, member: u8, location: u8, durable: bool) {
        if let Some(existing) = self
            .members
            .get_mut(&member)
            .filter(|existing| existing.durable)
        {
            existing.connected = true;
            existing.send();
            return;
        }
        self.end_session(member); // session takeover
        let new = Member {
            place: location,
            durable,
            connected: true,
            held: VecDeque::new(),
        };
        self.members.insert(member, new);
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Publish(qos) => self.publish(qos),
            Event::Connect {
                member,
                place: location,
                durable,
            } => self.connect(member, location, durable),
            Event::Disconnect(member) => match self.members.get_mut(&member) {
                Some(existing) if existing.durable => existing.connected = false,
                _ => self.end_session(member),
            },
            Event::Expire(member) => self.end_session(member),
            Event::Move {
                member,
                place: location,
            } => {
                if let Some(existing) = self
                    .members
                    .get_mut(&member)
                    .filter(|existing| existing.durable)
                {
                    existing.place = location;
                }
            },
            Event::TogglePartition(location) => toggle(&mut self.cut, location),
            Event::ToggleResponseLoss(location) => toggle(&mut self.mute, location),
            Event::Acknowledge(member) => {
                let existing = self
                    .members
                    .get_mut(&member)
                    .filter(|existing| existing.connected);
                if let Some(existing) = existing
                    && let Some((message, ..)) = existing.held.pop_front()
                {
                    self.done.insert(message);
                    existing.send();
                }
            },
            Event::Redeliver => {
                if let Some(message) = self.left.pop_front()
                    && self.deliver(message) != SearchOutcome::Taken
                {
                    self.left.push_back(message);
                }
            },
        }
    }

    fn check(&self) {
        let mut holders: BTreeMap<u32, usize> = BTreeMap::new();
        let queued = self.members.values().flat_map(|member| &member.held);
        let queued = queued.map(|(message, ..)| message);
        for message in queued.chain(self.left.iter().map(|(message, _)| message)) {
            *holders.entry(*message).or_default() += 1;
        }
        for (message, qos) in &self.acknowledged {
            let is_safe = self.done.contains(message) || holders.contains_key(message);
            let is_given_up = self.given_up.contains(message) && *qos == Qos::ExactlyOnce;
            assert!(is_safe || is_given_up, "{message} is lost");
        }
    }
}

fn toggle(locations: &mut BTreeSet<u8>, location: u8) {
    if !locations.remove(&location) {
        locations.insert(location);
    }
}

fn event() -> impl Strategy<Value = Event> {
    let member = 0..5_u8;
    let location = 0..LOCATIONS;
    let qos = prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)];
    prop_oneof![
        8 => qos.prop_map(Event::Publish),
        4 => (member.clone(), location.clone(), any::<bool>())
            .prop_map(|(member, location, durable)| Event::Connect { member, place: location, durable }),
        2 => member.clone().prop_map(Event::Disconnect),
        1 => member.clone().prop_map(Event::Expire),
        1 => (member.clone(), location.clone())
            .prop_map(|(member, location)| Event::Move { member, place: location }),
        1 => location.clone().prop_map(Event::TogglePartition),
        1 => location.prop_map(Event::ToggleResponseLoss),
        6 => member.prop_map(Event::Acknowledge),
        3 => Just(Event::Redeliver),
    ]
}

proptest! {
    #[test]
    fn acknowledged_messages_are_delivered_or_still_queued(
        events in prop::collection::vec(event(), 1..120),
    ) {
        let mut cluster = Cluster::default();
        for event in events {
            cluster.apply(event);
            cluster.check();
        }
    }
}

#[test]
fn messages_are_spread_evenly_over_connected_members() {
    let placements = [
        MemberPlacement {
            location: 'a',
            connected_count: 1,
        },
        MemberPlacement {
            location: 'b',
            connected_count: 3,
        },
        MemberPlacement {
            location: 'c',
            connected_count: 0,
        },
    ];
    let mut first_choices = BTreeMap::new();
    for draw in 0..4_000 {
        let mut search = MemberSearch::default();
        search.begin(&placements, draw);
        let (location, readiness) = search.next_step().expect("somebody");
        assert_eq!(readiness, Free);
        *first_choices.entry(location).or_insert(0) += 1;
    }
    assert!(
        (900..1_100).contains(&first_choices[&'a']),
        "{first_choices:?}"
    );
    assert!(
        (2_900..3_100).contains(&first_choices[&'b']),
        "{first_choices:?}"
    );
}

#[test]
fn a_member_with_a_full_window_is_tried_last() {
    let placements = [
        MemberPlacement {
            location: 'a',
            connected_count: 1,
        },
        MemberPlacement {
            location: 'b',
            connected_count: 1,
        },
    ];
    let mut search = MemberSearch::default();
    search.begin(&placements, 0);

    let mut offers = Vec::new();
    while let Some(step) = search.next_step() {
        offers.push(step.1);
        let result = if step.1 == Free {
            OfferResult::NoMember
        } else {
            OfferResult::Full
        };
        search.record_result(step.1, result);
    }
    assert_eq!(offers, [Free, Free, Offline, Offline]);
    assert_eq!(search.outcome(), SearchOutcome::Full);
}

#[test]
fn an_unknown_result_ends_the_search() {
    let mut search = MemberSearch::default();
    search.begin(
        &[1, 2].map(|at| MemberPlacement {
            location: at,
            connected_count: 1,
        }),
        0,
    );
    search.record_result(Free, OfferResult::Unavailable);
    search.record_result(Free, OfferResult::Unknown);
    assert_eq!(search.next_step(), None);
    assert_eq!(search.outcome(), SearchOutcome::Unconfirmed);
}
