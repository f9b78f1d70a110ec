//! Presence of devices behind a relay.

use super::*;

const ACTIVITY: Signal = Signal::Activity {
    ends_offline: false,
};
const ONLINE: Signal = Signal::Online { is_retained: false };
const RETAINED: Signal = Signal::Online { is_retained: true };
const RECONNECTED: RelayStatus = RelayStatus::Up(Some(SessionEpoch(2)));
const LOST: (Presence, &str) = (Presence::Offline, "CONNECTION_LOST");

fn relayed(client: &str, epoch: u64, signal: Signal) -> RelayedMessage {
    RelayedMessage {
        relay: Some(Relay {
            client: ClientId::parse(client).unwrap(),
            epoch: Some(SessionEpoch(epoch)),
        }),
        signal,
        timeout: None,
        principal: client.to_owned(),
    }
}

impl Fixture {
    fn relay(&mut self, client: &str, epoch: u64, signal: Signal) -> Step {
        self.feed(Input::Relayed(Box::new(relayed(client, epoch, signal))))
    }

    fn check_relay(&mut self, status: RelayStatus) -> Step {
        let watch = self.record().relay_watch().unwrap();
        self.feed(Input::RelayChecked { watch, status })
    }
}

#[test]
fn an_announcement_has_no_timeout_and_further_messages_write_nothing() {
    let mut device = Fixture::new("d");
    device.relay("hub", 1, ONLINE);
    assert_eq!(device.presence(), (Presence::Online, "CONNECTED"));
    assert_eq!(device.rules.heartbeat_timeout(device.record()), None);
    assert!(device.relay("hub", 1, ONLINE).is_noop());
    assert!(device.relay("hub", 1, ACTIVITY).is_noop());
    assert!(device.relay("tool", 7, ACTIVITY).is_noop());
}

#[test]
fn offline_as_the_first_message_outlasts_cached_states_and_reconnects() {
    let mut device = Fixture::new("d");
    device.relay("hub", 1, Signal::Offline);
    assert!(device.relay("hub", 2, ACTIVITY).is_noop());
    assert_eq!(device.presence(), LOST);
    assert_eq!(device.record().relay_watch(), None);

    device.relay("hub", 2, Signal::Activity { ends_offline: true });
    assert_eq!(device.record().presence, Presence::Online);
}

#[test]
fn a_will_or_a_cleared_announcement_registers_no_device() {
    for signal in [Signal::Will, Signal::Cleared] {
        assert!(Fixture::new("d").relay("hub", 1, signal).is_noop());
    }
}

#[test]
fn only_the_will_of_the_current_relay_counts() {
    let mut device = Fixture::new("d");
    device.relay("hub", 2, RETAINED);
    assert!(device.relay("hub", 1, Signal::Will).is_noop());
    assert!(device.relay("former", 9, Signal::Will).is_noop());
    device.relay("hub", 2, Signal::Will);
    assert_eq!(device.presence(), LOST);
    assert_eq!(device.record().relay_watch(), None);
}

#[test]
fn a_plain_announcement_ends_with_its_connection_and_activity_renews_it() {
    let mut device = Fixture::new("d");
    device.relay("hub", 1, ONLINE);
    let watch = device.record().relay_watch().unwrap();
    device.check_relay(RECONNECTED);
    assert_eq!(device.presence(), LOST);

    device.relay("hub", 2, ACTIVITY);
    assert_eq!(device.presence(), (Presence::Online, "HEARD_AGAIN"));
    let status = RelayStatus::GONE;
    assert!(device.feed(Input::RelayChecked { watch, status }).is_noop());
}

#[test]
fn a_retained_announcement_resumes_unless_its_heartbeat_has_expired() {
    let mut device = Fixture::new("d");
    let timeout = Some(Duration::from_hours(72));
    let message = RelayedMessage {
        timeout,
        ..relayed("hub", 1, RETAINED)
    };
    device.feed(Input::Relayed(Box::new(message)));
    device.check_relay(RelayStatus::GONE);
    assert!(device.check_relay(RelayStatus::Stale).is_noop());
    device.check_relay(RECONNECTED);
    assert_eq!(device.rules.heartbeat_timeout(device.record()), timeout);

    device.feed(Input::HeartbeatLate { seen: None });
    assert_eq!(device.record().relay_watch(), None);
}

#[test]
fn heartbeats_without_an_announcement_depend_on_no_connection() {
    let mut device = Fixture::new("d");
    let timeout = Some(Duration::from_hours(1));
    let message = RelayedMessage {
        timeout,
        ..relayed("hub", 1, ACTIVITY)
    };
    device.feed(Input::Relayed(Box::new(message)));
    assert_eq!(device.rules.heartbeat_timeout(device.record()), timeout);
    assert_eq!(device.record().relay_watch(), None);
}

#[test]
fn a_connection_of_the_device_replaces_its_relay() {
    let mut device = Fixture::new("d");
    device.relay("hub", 1, RETAINED);
    device.connect(default_connect());
    assert_eq!(device.record().relay_watch(), None);
    assert!(device.relay("hub", 1, Signal::Will).is_noop());
}

#[test]
fn the_stored_form_of_a_relay_is_stable() {
    let mut device = Fixture::new("d");
    device.relay("hub", 1, RETAINED);
    let stored = json!(device.record().attributes);
    assert_eq!(
        stored["tags"]["\u{1}via/relay"],
        r#"{"relay":{"client":"hub","epoch":1},"announced":"Retained","timeout":null}"#
    );
    let read: Attributes = serde_json::from_value(stored).unwrap();
    assert_eq!(read, device.record().attributes);
}
