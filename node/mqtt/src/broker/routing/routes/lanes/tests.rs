//! Unit tests of the retry queues.

use umbel_core::{message::Qos, time::Timestamp};

use super::*;

fn letter(count: u64, bytes: usize) -> Envelope {
    let message = Message::from_cluster(
        "umbel/devices/d/x".to_owned(),
        vec![0; bytes].into(),
        Qos::AtLeastOnce,
        Timestamp::default(),
    );
    Envelope {
        id: MessageId {
            boot: Boot(1),
            count,
        },
        message: Arc::new(message),
        retry_policy: RetryPolicy::Never,
        backup_node: None,
        relay: None,
        relay_id: None,
    }
}

#[test]
fn all_queues_share_one_byte_limit() {
    let queues = RetryQueues::default();
    let message_bytes = 1024 * 1024;
    let add = |shard: u16, count: u64| {
        let (pending, _) = queues.add(
            RetryTarget::Owner(ShardId(shard)),
            Recipients::SESSIONS,
            &letter(count, message_bytes),
        );
        pending.outcome_if_ready().is_none()
    };
    let accepted = (0..200).filter(|count| add(u16::try_from(*count).unwrap_or(0), *count));
    let accepted: Vec<_> = accepted.collect();
    assert!((60..64).contains(&accepted.len()), "{}", accepted.len());
    // Completing one message frees one place.
    let outcome = RetryOutcome {
        message_number: accepted[0],
        recipients: Recipients::SESSIONS,
        outcome: Outcome::Done,
    };
    queues.settle(RetryTarget::Owner(ShardId(0)), &[outcome], Instant::now());
    assert!(add(300, 300));
    assert!(!add(301, 301));
}

#[test]
fn recipients_added_during_a_retry_stay_queued() {
    let queues = RetryQueues::default();
    let shard = RetryTarget::Owner(ShardId(3));
    let envelope = letter(7, 0);
    let (sessions, _) = queues.add(shard, Recipients::SESSIONS, &envelope);
    let sent = queues.peek_batch(shard, 10);
    let (own_topics, _) = queues.add(shard, Recipients::OWN, &envelope);
    let outcomes = |sent: &[(Envelope, Recipients)]| -> Vec<_> {
        let to_outcome = |(envelope, recipients): &(Envelope, Recipients)| RetryOutcome {
            message_number: envelope.id.count,
            recipients: *recipients,
            outcome: Outcome::Done,
        };
        sent.iter().map(to_outcome).collect()
    };
    assert!(queues.settle(shard, &outcomes(&sent), Instant::now()));
    assert_eq!(
        (sessions.outcome_if_ready(), own_topics.outcome_if_ready()),
        (Some(Outcome::Done), None)
    );
    let sent = queues.peek_batch(shard, 10);
    assert_eq!(sent[0].1, Recipients::OWN, "only what is left");
    assert!(!queues.settle(shard, &outcomes(&sent), Instant::now()));
    assert_eq!(own_topics.outcome_if_ready(), Some(Outcome::Done));
    assert!(!queues.blocks(ShardId(3), Term(1)));
}

#[test]
fn a_message_behind_a_waiting_will_times_out_first() {
    let (lanes, shard, pieces) = (
        RetryQueues::default(),
        RetryTarget::Owner(ShardId(3)),
        Recipients::SESSIONS,
    );
    let will = Envelope {
        retry_policy: RetryPolicy::Will,
        ..letter(1, 0)
    };
    let (will, _) = lanes.add(shard, pieces, &will);
    let (message, _) = lanes.add(shard, pieces, &letter(2, 0));
    let failed = RetryOutcome {
        message_number: 1,
        recipients: pieces,
        outcome: Outcome::Unavailable,
    };
    assert!(lanes.settle(shard, &[failed], Instant::now() + Duration::from_secs(10)));
    assert_eq!(
        (will.outcome_if_ready(), message.outcome_if_ready()),
        (None, Some(Outcome::Unavailable))
    );
}

#[test]
fn a_qos_2_message_of_an_mqtt_3_client_keeps_its_id_through_a_partition() {
    let queues = RetryQueues::default();
    let shard = RetryTarget::Owner(ShardId(3));
    let mut envelope = letter(7, 0);
    envelope.retry_policy = RetryPolicy::NeverLegacyClient;
    Arc::make_mut(&mut envelope.message).qos = Qos::ExactlyOnce;
    let started_at = Instant::now();
    let (pending, _) = queues.add(shard, Recipients::SESSIONS, &envelope);

    let failure = [RetryOutcome {
        message_number: 7,
        recipients: Recipients::SESSIONS,
        outcome: Outcome::Unavailable,
    }];
    queues.settle(shard, &failure, started_at + Duration::from_secs(10));
    assert_eq!(pending.outcome_if_ready(), None);
    queues.settle(shard, &failure, Instant::now() + Duration::from_mins(11));
    assert_eq!(pending.outcome_if_ready(), Some(Outcome::Unavailable));
}
