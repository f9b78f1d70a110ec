//! Devices that say in words whether they are there.

use super::*;
use crate::{device::Announcement, ids::SessionEpoch};

fn says(is_online: bool, through: Option<SessionEpoch>) -> Input {
    Input::Announced(Announcement { is_online, through })
}

#[test]
fn a_word_counts_although_the_connection_stays_open() {
    let mut bench = Bench::new("d");
    let epoch = Some(bench.connect(plain()).opened().epoch);
    assert!(bench.give(says(true, epoch)).is_nothing());
    bench.give(says(false, epoch));
    assert_eq!(
        bench.presence(),
        (Presence::Offline, "CLIENT_INITIATED_DISCONNECT")
    );
    assert!(bench.record().is_connected());
    bench.give(says(true, epoch));
    assert_eq!(bench.presence(), (Presence::Online, "HEARD_AGAIN"));
}

#[test]
fn a_word_through_a_connection_that_is_over_changes_nothing() {
    let mut bench = Bench::new("d");
    let first = Some(bench.connect(plain()).opened().epoch);
    let second = Some(bench.connect(plain()).opened().epoch);
    assert!(bench.give(says(false, first)).is_nothing());
    bench.end(DisconnectReason::ConnectionLost);
    for through in [second, None] {
        assert!(bench.give(says(true, through)).is_nothing());
    }
}
