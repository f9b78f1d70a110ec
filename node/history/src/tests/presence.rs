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
    let mut bed = Fixture::with_outages();
    bed.restart(|_| {});
    let named = Devices::Named(vec![target("a"), target("b"), target("c")]);
    let halves = KeyRange::ALL.split_in_half().unwrap().map(Devices::Share);
    for parts in [&[named][..], &halves] {
        let mut all = QueryResult::default();
        for devices in parts {
            let query = Query::FirstChanges {
                devices: devices.clone(),
                after: at(START + 3 * HOUR),
            };
            all.merge(bed.query(&query), &query);
        }
        let then = all.first_changes.iter().map(|(device, change)| {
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
        assert_eq!(then.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn outages_are_counted_by_step_and_all_later_ones_together() {
    let outages = Fixture::with_outages().query(&Query::Outages {
        devices: Devices::Share(KeyRange::ALL),
        range: range(START, START + 4 * HOUR),
        step: HOUR,
    });
    let of = |hour: u64, went, came, deleted| {
        (
            at(START + hour * HOUR),
            Outage {
                went_offline: went,
                came_back: came,
                deleted,
            },
        )
    };
    let expected = [of(1, 1, 0, 0), of(3, 1, 1, 0), of(4, 0, 0, 1)];
    assert_eq!(outages.outages, expected.into());
}

#[test]
fn a_timeline_is_newest_first_and_expires_with_retention() {
    let bed = Fixture::with_outages();
    let event = Event::Note {
        kind: Kind::Event,
        summary: "door".to_owned(),
        details: "{}".to_owned(),
    };
    bed.history
        .record_event("a", at(START + 3 * HOUR), at(bed.now()), &event);
    let hours = |kinds: &[Kind], until: Option<u64>, limit| {
        let answer = bed.query(&Query::Timeline {
            device: target("a"),
            kinds: kinds.to_vec(),
            range: range(0, u64::MAX),
            until: until.map(|hour| (at(START + hour * HOUR), at(u64::MAX))),
            limit,
        });
        let entries = answer.entries.iter();
        entries
            .map(|entry| (entry.at.millis() - START) / HOUR)
            .collect::<Vec<_>>()
    };
    for now in [bed.now(), START + 29 * DAY] {
        bed.set_time(now);
        assert_eq!(hours(&[], None, 9), [4, 3, 2]);
        assert_eq!(hours(&[], None, 2), [4, 3]);
        assert_eq!(hours(&[], Some(3), 2), [3, 2]);
        assert_eq!(hours(&[Kind::Presence], None, 9), [4, 2]);
    }
    bed.set_time(START + 60 * DAY);
    assert_eq!(hours(&[], None, 9), [0; 0]);
}
