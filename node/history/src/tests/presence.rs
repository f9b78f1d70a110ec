use umbel_core::device::Presence::{self, Offline, Online};

use super::{DAY, Fixture, HOUR, MINUTE, Query, QueryResult, START, at, range, target};
use crate::{Devices, Event, KeyRange, Kind, Outage, PresenceSnapshot};

impl Fixture {
    fn changes(&self, device: &str, before: Option<(Presence, u64)>, after: Option<Presence>) {
        let standing = |(state, since): (Presence, u64)| PresenceSnapshot {
            state,
            reason: state.as_str().to_uppercase(),
            since: at(since),
        };
        let event = Event::Presence {
            before: before.map(standing),
            after: after.map(|state| standing((state, self.now()))),
        };
        let now = at(self.now());
        self.history.record_event(device, now, now, &event);
    }

    /// `a` is offline from 2:00 to 4:00; `b` from 3:30, until it is deleted at 5:00.
    fn with_outages() -> Self {
        let bed = Self::new();
        let long_ago = START - 99 * DAY;
        bed.set_time(START + 2 * HOUR);
        bed.changes("a", Some((Online, long_ago)), Some(Offline));
        bed.set_time(START + 210 * MINUTE);
        bed.changes("b", Some((Online, long_ago)), Some(Offline));
        bed.set_time(START + 4 * HOUR);
        bed.changes("a", Some((Offline, START + 2 * HOUR)), Some(Online));
        bed.set_time(START + 5 * HOUR);
        bed.changes("b", Some((Offline, START + 210 * MINUTE)), None);
        bed
    }
}

#[test]
fn the_first_later_change_gives_the_state_at_a_past_time() {
    let mut fixture = Fixture::with_outages();
    fixture.restart(|_| {});
    let by_name = Devices::Named(vec![target("a"), target("b"), target("c")]);
    let halves = KeyRange::ALL.split_in_half().unwrap().map(Devices::Share);
    for parts in [&[by_name][..], &halves] {
        let mut merged = QueryResult::default();
        for devices in parts {
            let query = Query::FirstChanges {
                devices: devices.clone(),
                after: at(START + 3 * HOUR),
            };
            merged.merge(fixture.query(&query), &query);
        }
        let past_states = merged.first_changes.iter().map(|(device, change)| {
            let before = change.before.as_ref().unwrap();
            (
                device.as_str(),
                before.state,
                before.since.millis(),
                change.is_deleted,
            )
        });
        let expected = [
            ("a", Offline, START + 2 * HOUR, false),
            ("b", Online, START - 99 * DAY, true),
        ];
        assert_eq!(past_states.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn outages_are_counted_by_step_and_all_later_ones_together() {
    let outages = Fixture::with_outages().query(&Query::Outages {
        devices: Devices::Share(KeyRange::ALL),
        range: range(START, START + 4 * HOUR),
        step: HOUR,
    });
    let outage_at = |hour: u64, went_offline, came_back, deleted| {
        (
            at(START + hour * HOUR),
            Outage {
                went_offline,
                came_back,
                deleted,
            },
        )
    };
    let expected = [
        outage_at(1, 1, 0, 0),
        outage_at(3, 1, 1, 0),
        outage_at(4, 0, 0, 1),
    ];
    assert_eq!(outages.outages, expected.into());
}

#[test]
fn a_timeline_is_newest_first_and_expires_with_retention() {
    let fixture = Fixture::with_outages();
    let event = Event::Note {
        kind: Kind::Event,
        summary: "door".to_owned(),
        details: "{}".to_owned(),
    };
    fixture
        .history
        .record_event("a", at(START + 3 * HOUR), at(fixture.now()), &event);
    let hours = |kinds: &[Kind], until: Option<u64>, limit| {
        let result = fixture.query(&Query::Timeline {
            device: target("a"),
            kinds: kinds.to_vec(),
            range: range(0, u64::MAX),
            until: until.map(|hour| (at(START + hour * HOUR), at(u64::MAX))),
            limit,
        });
        let entries = result.entries.iter();
        entries
            .map(|entry| (entry.at.millis() - START) / HOUR)
            .collect::<Vec<_>>()
    };
    for now in [fixture.now(), START + 29 * DAY] {
        fixture.set_time(now);
        assert_eq!(hours(&[], None, 9), [4, 3, 2]);
        assert_eq!(hours(&[], None, 2), [4, 3]);
        assert_eq!(hours(&[], Some(3), 2), [3, 2]);
        assert_eq!(hours(&[Kind::Presence], None, 9), [4, 2]);
    }
    fixture.set_time(START + 60 * DAY);
    assert_eq!(hours(&[], None, 9), [0; 0]);
}
