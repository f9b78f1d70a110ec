//! Tests of will publication.

use super::*;

#[test]
fn a_will_is_persisted_until_its_publication_is_confirmed() {
    let mut bench = Fixture::new("d");
    let epoch = bench
        .connect(with_will(default_connect(), 0))
        .opened()
        .epoch;
    bench.wait(1);
    let step = bench.disconnect(DisconnectReason::ConnectionLost);
    assert_eq!(
        step.effect_labels(),
        [
            "persist record",
            "end session",
            "reply",
            "disconnected",
            "will"
        ]
    );
    let Some(Effect::PublishWill { message, .. }) = step.0.effects.last() else {
        panic!()
    };
    assert_eq!(
        (message.received_at, message.topic.as_str()),
        (bench.now, "last/words")
    );
    assert_eq!(
        message.expires_at,
        Some(bench.now + Duration::from_secs(30))
    );
    assert!(bench.record().pending_wills[0].sent);
    assert_eq!(
        bench.feed(Input::WillPublished { epoch }).effect_labels(),
        ["persist record"]
    );
    assert!(bench.record().pending_wills.is_empty());
    assert!(bench.feed(Input::WillPublished { epoch }).is_noop());
}

fn will_timer(step: &Step) -> Input {
    let input = step.0.effects.iter().find_map(|effect| {
        let Effect::Schedule { timer, .. } = effect else {
            return None;
        };
        matches!(timer, Timer::WillDue { .. }).then_some(Input::Timer(*timer))
    });
    input.expect("a timer")
}

#[test]
fn a_delayed_will_is_published_once_after_its_delay() {
    let mut bench = Fixture::new("d");
    let epoch = bench.connect(with_will(persistent(100), 10)).opened().epoch;
    let step = bench.disconnect(DisconnectReason::ConnectionLost);
    assert_eq!(
        step.effect_labels(),
        [
            "persist record",
            "reply",
            "disconnected",
            "will in 10",
            "expiry in 100"
        ]
    );
    let due = will_timer(&step);
    bench.wait(10);
    assert_eq!(
        bench.feed(due.clone()).effect_labels(),
        ["persist record", "will"]
    );
    assert!(bench.feed(due.clone()).is_noop());
    bench.feed(Input::WillPublished { epoch });
    assert!(bench.feed(due).is_noop());
}

#[test]
fn a_reconnect_cancels_a_delayed_will_unless_it_starts_clean() {
    for (clean_start, wills) in [(false, 0), (true, 1)] {
        let mut bench = Fixture::new("d");
        let epoch = bench.connect(with_will(persistent(100), 10)).opened().epoch;
        let due = will_timer(&bench.disconnect(DisconnectReason::ConnectionLost));
        bench.wait(5);
        let step = bench.connect(Connect {
            clean_start,
            ..persistent(100)
        });
        assert_eq!(step.wills(), wills);
        bench.wait(5);
        bench.feed(Input::WillPublished { epoch });
        assert!(bench.feed(due).is_noop());
    }
}

#[test]
fn a_will_that_was_due_is_not_cancelled_by_a_late_timer() {
    let mut bench = Fixture::new("d");
    bench.connect(with_will(persistent(100), 10));
    bench.disconnect(DisconnectReason::ConnectionLost);
    bench.wait(11);
    assert_eq!(bench.connect(persistent(100)).wills(), 1);
}

#[test]
fn the_end_of_a_session_sends_its_delayed_will() {
    let mut bench = Fixture::new("d");
    bench.connect(with_will(persistent(3), 10));
    let step = bench.disconnect(DisconnectReason::ConnectionLost);
    assert!(
        step.effect_labels().contains(&"will in 3".to_owned()),
        "{:?}",
        step.effect_labels()
    );
    bench.wait(3);
    assert_eq!(bench.feed(step.timer()).wills(), 1);
    assert!(bench.feed(will_timer(&step)).is_noop());
}

#[test]
fn a_connect_waits_for_a_will_that_a_grace_period_delayed() {
    let mut bench = Fixture::new("d");
    let epoch = bench
        .connect(with_will(default_connect(), 0))
        .opened()
        .epoch;
    let grace = bench.feed(Input::GatewayLost { epoch }).timer();
    bench.wait(120);
    bench.feed(grace);

    assert_eq!(
        bench.record().awaited_wills(bench.now).collect::<Vec<_>>(),
        [epoch]
    );
    bench.wait(10);
    assert_eq!(bench.record().awaited_wills(bench.now).count(), 0);
}
