//! Tests of explicit presence announcements.

use super::*;
use crate::{device::Announcement, ids::SessionEpoch};

fn announcement_input(is_online: bool, through: Option<SessionEpoch>) -> Input {
    Input::Announced(Announcement {
        is_online,
        connection_epoch: through,
    })
}

#[test]
fn an_announcement_overrides_an_open_connection() {
    let mut bench = Fixture::new("d");
    let epoch = Some(bench.connect(default_connect()).opened().epoch);
    assert!(bench.feed(announcement_input(true, epoch)).is_noop());
    bench.feed(announcement_input(false, epoch));
    assert_eq!(
        bench.presence(),
        (Presence::Offline, "CLIENT_INITIATED_DISCONNECT")
    );
    assert!(bench.record().is_connected());
    bench.feed(announcement_input(true, epoch));
    assert_eq!(bench.presence(), (Presence::Online, "HEARD_AGAIN"));
}

#[test]
fn an_announcement_from_a_closed_connection_is_ignored() {
    let mut bench = Fixture::new("d");
    let first = Some(bench.connect(default_connect()).opened().epoch);
    let second = Some(bench.connect(default_connect()).opened().epoch);
    assert!(bench.feed(announcement_input(false, first)).is_noop());
    bench.disconnect(DisconnectReason::ConnectionLost);
    for through in [second, None] {
        assert!(bench.feed(announcement_input(true, through)).is_noop());
    }
}
