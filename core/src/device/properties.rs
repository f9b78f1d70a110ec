//! Properties of the machine, under a shell that is faithful and may crash.

mod inputs;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{
    ids::{ClientId, NodeId, SessionEpoch},
    message::{Message, Qos},
    time::Timestamp,
};
use inputs::{Happening, happening, seconds};

/// A shell that does what it is told, and remembers what the laws are about.
struct World {
    client: ClientId,
    rules: Rules,
    now: Timestamp,
    memory: Option<DeviceRecord>,
    durable: Option<DeviceRecord>,
    timers: Vec<(Timestamp, Timer)>,
    epochs: Vec<SessionEpoch>,
    wills: BTreeMap<SessionEpoch, usize>,
    forbidden: BTreeSet<SessionEpoch>,
    /// The last word on heartbeats was one.
    may_be_heard: bool,
    /// Events that watchers had of it coming and going.
    told: Vec<String>,
}

fn link(record: Option<&DeviceRecord>) -> Option<Link> {
    Some(record?.session.as_ref()?.link)
}

impl World {
    fn new() -> Self {
        Self {
            client: ClientId::parse("d").unwrap(),
            rules: Rules::default(),
            now: Timestamp::from_millis(1_000_000),
            memory: None,
            durable: None,
            timers: Vec::new(),
            epochs: Vec::new(),
            wills: BTreeMap::new(),
            forbidden: BTreeSet::new(),
            may_be_heard: false,
            told: Vec::new(),
        }
    }

    fn epoch(&self, ago: usize) -> SessionEpoch {
        self.epochs
            .iter()
            .rev()
            .nth(ago)
            .copied()
            .unwrap_or(SessionEpoch(1))
    }

    fn is_over(&self, epoch: SessionEpoch) -> bool {
        let session = self
            .memory
            .as_ref()
            .and_then(|record| record.session.as_ref());
        session.is_none_or(|session| session.epoch != epoch)
    }

    #[expect(clippy::too_many_lines, reason = "a list of what can happen")]
    fn happen(&mut self, happening: &Happening) {
        self.now = self.now + Duration::from_millis(1);
        match *happening {
            Happening::Connect {
                kind,
                clean_start,
                expiry,
                delay,
            } => {
                self.give(Input::Connect(Box::new(connect(
                    kind,
                    clean_start,
                    expiry,
                    delay,
                ))));
            },
            Happening::Disconnect {
                ago,
                reason,
                expiry,
                with_will,
            } => {
                let epoch = self.epoch(ago);
                let current = !self.is_over(epoch) && self.memory.as_ref().unwrap().is_connected();
                if current && !with_will && !reason.sends_will() {
                    self.forbidden.insert(epoch);
                }
                let end = Disconnect {
                    epoch,
                    reason,
                    expiry,
                    with_will,
                };
                self.give_about(epoch, Input::Disconnect(end));
            },
            Happening::GatewayLost { ago } => {
                let epoch = self.epoch(ago);
                self.give_about(epoch, Input::GatewayLost { epoch });
            },
            Happening::Heartbeat(speaker) => {
                let heartbeat = Heartbeat {
                    speaker,
                    ..Heartbeat::default()
                };
                self.give_beside(Input::Heartbeat(heartbeat));
            },
            Happening::Silence => self.give_beside(Input::HeartbeatLate { seen: None }),
            Happening::Heard { ago } => {
                let epoch = self.epoch(ago);
                self.give_about(epoch, Input::Heard { epoch });
            },
            Happening::Timer(index) => {
                if let Some(&(_, timer)) = self.timers.get(index) {
                    self.give(Input::Timer(timer));
                }
            },
            Happening::Wait(seconds) => self.now = self.now + Duration::from_secs(seconds),
            Happening::Crash => {
                self.memory = self.durable.clone();
                self.timers.clear();
                self.give(Input::Recover {
                    gateway: Gateway::Gone { since: self.now },
                });
            },
            Happening::Create => self.give(Input::Create {
                patch: Bytes::new(),
            }),
            Happening::Patch => {
                let patch = Bytes::from_static(br#"{"site":"s"}"#);
                self.give(Input::SetAttributes {
                    patch,
                    if_match: None,
                });
            },
            Happening::Delete => self.give(Input::Delete { if_match: None }),
        }
    }

    /// Law: an epoch that is over changes nothing.
    fn give_about(&mut self, epoch: SessionEpoch, input: Input) {
        if self.is_over(epoch) {
            let change = handle(
                &self.client,
                self.memory.as_ref(),
                input,
                self.now,
                &self.rules,
            );
            assert!(matches!(change.record, RecordChange::Keep));
            // an end that is told again is announced again
            let is_word =
                |effect| matches!(effect, &Effect::Reply(Reply::Done) | &Effect::Publish(_));
            assert!(change.effects.iter().all(is_word));
        } else {
            self.give(input);
        }
    }

    /// Law: as long as a connection is open, or may be, it alone decides.
    fn give_beside(&mut self, input: Input) {
        if matches!(
            link(self.memory.as_ref()),
            Some(Link::Up | Link::Lost { .. })
        ) {
            let (before, told) = (self.memory.clone(), self.told.len());
            self.give(input);
            assert_eq!((&self.memory, self.told.len()), (&before, told));
        } else {
            self.may_be_heard = matches!(input, Input::Heartbeat(_));
            self.give(input);
        }
    }

    fn give(&mut self, input: Input) {
        let change = handle(
            &self.client,
            self.memory.as_ref(),
            input,
            self.now,
            &self.rules,
        );
        match &change.record {
            RecordChange::Keep => {},
            RecordChange::Put(record) => self.memory = Some(record.as_ref().clone()),
            RecordChange::Remove => self.memory = None,
        }
        for (index, effect) in change.effects.iter().enumerate() {
            if let Effect::Persist(writes) = effect {
                assert_eq!(index, 0, "persist comes first, once: {:?}", change.effects);
                for write in writes {
                    self.persist(write);
                }
            }
        }
        if matches!(change.effects.first(), Some(Effect::Persist(_))) {
            assert_eq!(
                self.memory, self.durable,
                "what is adopted is what was written"
            );
        }
        for effect in &change.effects {
            self.run(effect);
        }
        self.check();
    }

    fn persist(&mut self, write: &RecordWrite) {
        match write {
            RecordWrite::Record(record) => self.durable = Some(record.as_ref().clone()),
            RecordWrite::RemoveRecord => self.durable = None,
            RecordWrite::DropSessionRows => {},
            RecordWrite::Shadow { .. } | RecordWrite::RemoveShadow { .. } => unreachable!(),
        }
    }

    fn run(&mut self, effect: &Effect) {
        match *effect {
            Effect::Reply(Reply::Opened(ref opened)) => {
                let highest = self.epochs.iter().max().copied().unwrap_or_default();
                assert!(opened.epoch > highest, "epochs never repeat");
                self.epochs.push(opened.epoch);
                self.may_be_heard = false;
            },
            Effect::PublishWill { epoch, .. } => {
                *self.wills.entry(epoch).or_default() += 1;
                self.give(Input::WillPublished { epoch });
            },
            Effect::Schedule { after, what } => self.timers.push((self.now + after, what)),
            Effect::Publish(ref message) => {
                let event = message.topic.split('/').nth(3);
                self.told.extend(event.map(str::to_owned));
            },
            Effect::Persist(_)
            | Effect::Reply(_)
            | Effect::EndSession { .. }
            | Effect::Evict { .. } => {},
        }
    }

    fn check(&self) {
        assert!(
            self.wills.values().all(|&count| count == 1),
            "at most one will per epoch"
        );
        assert!(
            self.wills
                .keys()
                .all(|epoch| !self.forbidden.contains(epoch)),
            "no will after a farewell"
        );
        let Some(record) = &self.memory else { return };
        match link(Some(record)) {
            Some(Link::Up) => assert!(matches!(
                record.presence,
                Presence::Online | Presence::Stale
            )),
            Some(Link::Lost { .. }) => assert_eq!(record.presence, Presence::Stale),
            Some(Link::Down { .. }) | None if self.may_be_heard => {
                assert_ne!(record.presence, Presence::Stale);
            },
            Some(Link::Down { .. }) => assert_eq!(record.presence, Presence::Offline),
            None => assert!(matches!(
                record.presence,
                Presence::Never | Presence::Offline
            )),
        }
    }

    /// Fires every timer when it is due, until none is left.
    fn settle(&mut self) {
        for _ in 0..1000 {
            let Some(index) = (0..self.timers.len()).min_by_key(|&index| self.timers[index].0)
            else {
                return;
            };
            let (at, timer) = self.timers.swap_remove(index);
            self.now = self.now.max(at);
            self.give(Input::Timer(timer));
        }
        panic!("timers never end");
    }
}

fn connect(kind: Kind, clean_start: bool, expiry: u32, delay: Option<u32>) -> Connect {
    let topic = "last/words".to_owned();
    let message = Message::from_cluster(topic, Bytes::new(), Qos::AtMostOnce, Timestamp::default());
    Connect {
        kind,
        protocol: 5,
        clean_start,
        expiry,
        keep_alive: 60,
        will: delay.map(|delay| Will {
            message,
            delay,
            expiry: None,
        }),
        principal: String::new(),
        ip: String::new(),
        listener: String::new(),
        gateway: NodeId(1),
        gateway_boot: 1,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn epochs_never_repeat_and_wills_go_out_at_most_once(
        happenings in prop::collection::vec(happening(), 1..60),
    ) {
        let mut world = World::new();
        for happening in happenings {
            world.happen(&happening);
        }
        world.settle();
    }

    #[test]
    fn a_client_that_is_lost_has_its_will_published_exactly_once(
        happenings in prop::collection::vec(happening(), 0..30),
        expiry in seconds(),
        delay in 0_u32..40,
        crash in any::<bool>(),
    ) {
        let mut world = World::new();
        for happening in happenings {
            world.happen(&happening);
        }
        world.happen(&Happening::Connect { kind: Kind::Device, clean_start: false, expiry, delay: Some(delay) });
        let epoch = world.epoch(0);
        if crash {
            world.happen(&Happening::Crash);
        } else {
            world.happen(&Happening::GatewayLost { ago: 0 });
        }
        world.settle();
        prop_assert_eq!(world.wills.get(&epoch), Some(&1));
        let record = world.memory.as_ref().unwrap();
        prop_assert_eq!(record.presence, Presence::Offline);
        prop_assert!(record.pending_wills.is_empty());
    }

    #[test]
    fn a_device_whose_heartbeats_stop_is_offline_and_that_is_told_once(
        happenings in prop::collection::vec(happening(), 0..30),
        heartbeats in 1_usize..4,
        silences in 1_usize..4,
        crash in any::<bool>(),
    ) {
        let mut world = World::new();
        for happening in happenings {
            world.happen(&happening);
        }
        // A device that is there, and nothing of a connection.
        world.happen(&Happening::Delete);
        world.memory = None;
        world.durable = None;
        world.happen(&Happening::Heartbeat(Speaker::Itself));
        let came = world.memory.clone().unwrap();
        prop_assert_eq!((came.presence, came.unproven), (Presence::Online, false));
        world.told.clear();
        for _ in 1..heartbeats {
            world.happen(&Happening::Heartbeat(Speaker::Other));
        }
        prop_assert_eq!(world.memory.as_ref(), Some(&came), "only the first changes anything");
        if crash {
            world.happen(&Happening::Crash);
            prop_assert_eq!(world.memory.as_ref(), Some(&came), "the next owner knows it");
        }
        for _ in 0..silences {
            world.happen(&Happening::Silence);
        }
        let record = world.memory.as_ref().unwrap();
        prop_assert_eq!((record.presence, record.reason), (Presence::Offline, Reason::HeartbeatLate));
        prop_assert_eq!(&world.told, &["disconnected"]);
    }

    #[test]
    fn a_timer_that_is_late_or_doubled_does_no_harm(
        happenings in prop::collection::vec(happening(), 1..30),
        late in 0_u64..4000,
    ) {
        let mut world = World::new();
        for happening in happenings {
            world.happen(&happening);
        }
        let old = world.timers.clone();
        world.now = world.now + Duration::from_secs(late);
        world.settle();
        let settled = world.memory.clone();
        for (_, timer) in old {
            world.give(Input::Timer(timer));
        }
        world.timers.clear();
        prop_assert_eq!(world.memory, settled);
    }

    #[test]
    fn the_record_survives_serialisation(happenings in prop::collection::vec(happening(), 1..30)) {
        let mut world = World::new();
        for happening in happenings {
            world.happen(&happening);
        }
        let mut memory = world.memory;
        let text = serde_json::to_string(&memory).unwrap();
        if let Some(record) = &mut memory {
            // Told by the format of the row.
            record.unproven = false;
        }
        prop_assert_eq!(serde_json::from_str::<Option<DeviceRecord>>(&text).unwrap(), memory);
    }

    #[test]
    fn handle_never_panics_on_arbitrary_attributes(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let mut world = World::new();
        world.happen(&Happening::Create);
        world.give(Input::SetAttributes { patch: bytes.into(), if_match: None });
    }
}
