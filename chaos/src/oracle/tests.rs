use super::*;

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn update(marker: u64, start: u64, end: u64, outcome: Outcome) -> Operation {
    let action = Action::Update {
        marker,
        expected: None,
    };
    Operation {
        action,
        started_at: at(start),
        ended_at: at(end),
        outcome,
        node: 0,
    }
}

fn read(start: u64, end: u64, version: u64, marker: u64) -> Operation {
    let outcome = Outcome::Ok {
        version,
        marker: Some(marker),
    };
    Operation {
        action: Action::Read,
        started_at: at(start),
        ended_at: at(end),
        outcome,
        node: 0,
    }
}

fn ok(version: u64) -> Outcome {
    Outcome::Ok {
        version,
        marker: None,
    }
}

fn violations(operations: Vec<Operation>) -> Vec<String> {
    let mut events = Events::default();
    events.devices.insert("d".into(), operations);
    check_history(&events).violations
}

#[test]
fn a_linearizable_history_with_lost_answers_passes() {
    let history = vec![
        update(10, 0, 1, ok(1)),
        update(11, 2, 9, Outcome::Unknown),
        read(2, 4, 2, 11),
        update(12, 5, 6, ok(3)),
        read(7, 8, 3, 12),
        update(13, 9, 10, ok(4)),
    ];
    assert_eq!(violations(history), Vec::<String>::new());
}

#[test]
fn a_lost_acknowledged_write_is_found() {
    // Version 2 was acknowledged, then the node restarted at version 1 and reused 2.
    let reused = vec![
        update(10, 0, 1, ok(1)),
        update(11, 2, 3, ok(2)),
        update(12, 4, 5, ok(2)),
    ];
    assert!(!violations(reused).is_empty());
    let stepped_back = vec![
        update(10, 0, 1, ok(1)),
        update(11, 2, 3, ok(2)),
        read(4, 5, 1, 10),
    ];
    assert!(!violations(stepped_back).is_empty());
    let gone = Operation {
        action: Action::Read,
        started_at: at(4),
        ended_at: at(5),
        outcome: Outcome::Missing,
        node: 0,
    };
    assert!(!violations(vec![update(10, 0, 1, ok(1)), gone]).is_empty());
}

#[test]
fn a_version_that_shows_the_marker_of_another_is_found() {
    assert!(!violations(vec![update(10, 0, 1, ok(1)), read(2, 3, 1, 11)]).is_empty());
}

#[test]
fn a_version_without_content_is_found() {
    let mut emptied = read(2, 3, 1, 10);
    emptied.outcome = ok(1);
    assert!(!violations(vec![update(10, 0, 1, ok(1)), emptied]).is_empty());
}

#[test]
fn an_idle_queue_or_missing_sessions_make_a_run_void() {
    let mut events = Events::default();
    let count = COMPARED_MIN;
    let updates = (0..count).map(|n| update(n, 2 * n, 2 * n + 1, ok(n + 1)));
    events.devices.insert("d".into(), updates.collect());
    assert!(
        check_history(&events).is_inconclusive(),
        "no session was seen"
    );
    events.epochs.insert("c".into(), vec![1]);
    assert!(!check_history(&events).is_inconclusive());
    events.acknowledged.insert("q".into(), Vec::new());
    assert!(
        check_history(&events).is_inconclusive(),
        "the queue acknowledged no message"
    );
}

#[test]
fn an_unacknowledged_update_applies_at_most_once_and_not_before_it_began() {
    let twice = vec![
        update(10, 0, 9, Outcome::Unknown),
        read(1, 2, 1, 10),
        read(3, 4, 2, 10),
    ];
    assert!(!violations(twice).is_empty());
    let early = vec![read(1, 2, 1, 10), update(10, 5, 9, Outcome::Unknown)];
    assert!(!violations(early).is_empty());
}

#[test]
fn unexplained_version_gaps_are_found() {
    assert!(!violations(vec![update(10, 0, 1, ok(1)), update(11, 2, 3, ok(3))]).is_empty());
}

#[test]
fn a_conflict_without_a_reason_is_found() {
    let conflict = |start, end| Operation {
        action: Action::Update {
            marker: 99,
            expected: Some(1),
        },
        started_at: at(start),
        ended_at: at(end),
        outcome: Outcome::Conflict,
        node: 0,
    };
    let base = update(10, 0, 1, ok(1));
    assert!(!violations(vec![base.clone(), conflict(2, 3)]).is_empty());
    let raced = vec![base, update(11, 2, 6, ok(2)), conflict(3, 5)];
    assert_eq!(violations(raced), Vec::<String>::new());
}

#[test]
fn a_repeated_epoch_and_a_lost_message_are_found() {
    let mut events = Events::default();
    events.epochs.insert("c".into(), vec![1, 2, 2]);
    events.acknowledged.insert("q".into(), vec![1, 2, 3]);
    events.received.insert("q".into(), vec![1, 1, 3]);
    let verdict = check_history(&events);
    assert_eq!(verdict.violations.len(), 2, "{:?}", verdict.violations);
    // Three acknowledged; two received, one of them twice.
    let counts = (verdict.queued, verdict.received, verdict.receptions);
    assert_eq!(counts, (3, 2, 3));
    assert!((verdict.receptions_per_message - 1.5).abs() < f64::EPSILON);
    assert!(verdict.is_inconclusive(), "too few comparisons");
}

#[test]
fn an_applied_update_with_a_stale_condition_is_found() {
    for outcome in [ok(3), Outcome::Unknown] {
        for (expected, count) in [(2, 0), (1, 1)] {
            let mut conditional = update(12, 4, 5, outcome.clone());
            conditional.action = Action::Update {
                marker: 12,
                expected: Some(expected),
            };
            let history = vec![
                update(10, 0, 1, ok(1)),
                update(11, 2, 3, ok(2)),
                conditional,
                read(6, 7, 3, 12),
            ];
            assert_eq!(violations(history).len(), count);
        }
    }
}

#[test]
fn a_lost_or_late_delta_is_found() {
    for (deltas, is_correct) in [(vec![1, 2], true), (vec![1], false), (vec![2, 1], false)] {
        let mut events = Events::default();
        events.devices.insert(
            "d".into(),
            vec![update(10, 0, 1, ok(1)), update(11, 2, 3, ok(2))],
        );
        events.follower("d").deltas.push(deltas);
        assert_eq!(check_history(&events).violations.is_empty(), is_correct);
    }
}
