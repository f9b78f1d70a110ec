//! Tests of backfill pagination and deduplication.

use bytes::Bytes;
use umbel_core::{message::Qos, time::Timestamp, topic::Limits};

use super::*;
use crate::broker::{sessions::backfill::latest::TOPICS_MAX, ticket::Outcome};

const SHARDS: u16 = 4;

fn filter(text: &str) -> Filter {
    Filter::parse(text, &Limits::default()).expect("a filter")
}

fn message(topic: &str, accepted: u64) -> Message {
    let payload = Bytes::copy_from_slice(accepted.to_string().as_bytes());
    Message {
        retain: true,
        ..Message::from_cluster(
            topic.to_owned(),
            payload,
            Qos::AtLeastOnce,
            Timestamp::from_millis(accepted),
        )
    }
}

fn delivery(message: Message, qos: Qos) -> Delivery {
    Delivery {
        sequence: 0,
        message: Arc::new(message),
        qos,
        retain: false,
        subscription_ids: Vec::new(),
        released: false,
        share: None,
    }
}

/// Shards are owned in turn by two nodes.
#[expect(
    clippy::unnecessary_wraps,
    reason = "a shard may have no owner elsewhere"
)]
fn owner(shard: ShardId) -> Option<NodeId> {
    Some(NodeId(u64::from(shard.0 % 2)))
}

fn subscribe(backfill: &mut Backfill, text: &str) {
    let registration = backfill.register(filter(text), Options::default());
    backfill.activate(&[registration]);
}

fn owed(text: &str) -> Backfill {
    let mut backfill = Backfill::default();
    subscribe(&mut backfill, text);
    backfill
}

fn leg(backfill: &mut Backfill) -> Option<(Vec<u16>, Option<String>)> {
    match backfill.next(SHARDS, owner) {
        Next::Read { cursor: leg, .. } => {
            Some((leg.shards.iter().map(|shard| shard.0).collect(), leg.after))
        },
        Next::Nothing | Next::Enqueue => None,
    }
}

fn arrive(backfill: &mut Backfill, topics: &[(&str, u64)], next: Option<&str>, unserved: &[u16]) {
    let messages = topics.iter().map(|(topic, at)| message(topic, *at));
    let page = RetainedPage {
        messages: messages.collect(),
        next: next.map(str::to_owned),
        unserved_shards: unserved.iter().map(|shard| ShardId(*shard)).collect(),
    };
    backfill.on_page(backfill.read_id, Some(page));
}

/// Takes up to `count` messages from the page and returns their topics.
fn take_topics(backfill: &mut Backfill, count: usize) -> Vec<String> {
    let client = ClientId::parse("reader").expect("valid");
    let messages = std::iter::from_fn(|| backfill.take(&client)).take(count);
    messages.map(|(message, _)| message.topic.clone()).collect()
}

#[test]
fn each_owner_is_asked_for_its_shards_page_by_page() {
    let mut backfill = owed("#");
    assert_eq!(leg(&mut backfill), Some((vec![0, 2], None)));
    assert_eq!(leg(&mut backfill), None, "one page at a time");
    arrive(&mut backfill, &[("a", 0), ("b", 0)], Some("b"), &[]);
    assert_eq!(take_topics(&mut backfill, 1), ["a"]);
    assert_eq!(
        take_topics(&mut backfill, 9),
        ["b"],
        "the rest of the page is kept"
    );
    assert_eq!(leg(&mut backfill), Some((vec![0, 2], Some("b".to_owned()))));
    arrive(&mut backfill, &[], None, &[]);
    assert!(take_topics(&mut backfill, 9).is_empty());
    assert_eq!(leg(&mut backfill), Some((vec![1, 3], None)));
    arrive(&mut backfill, &[("c", 0)], None, &[]);
    assert_eq!(take_topics(&mut backfill, 9), ["c"]);
    assert!(backfill.is_finished());
}

#[test]
fn a_filter_without_wildcards_asks_one_shard() {
    let shard = ShardId::for_key("a/b", SHARDS);
    assert_eq!(leg(&mut owed("a/b")), Some((vec![shard.0], None)));
}

#[test]
fn nothing_is_read_before_every_node_knows_the_subscription() {
    let mut backfill = Backfill::default();
    let replaced = backfill.register(filter("a"), Options::default());
    assert!(!backfill.is_due() && leg(&mut backfill).is_none());
    let current = backfill.register(filter("a"), Options::default());
    backfill.activate(&[replaced]);
    assert!(!backfill.is_due(), "the subscription was replaced");
    backfill.activate(&[current]);
    assert!(leg(&mut backfill).is_some());
}

#[test]
fn a_shard_that_moved_is_read_on_at_its_next_owner() {
    let mut backfill = owed("#");
    assert_eq!(leg(&mut backfill), Some((vec![0, 2], None)));
    arrive(&mut backfill, &[("a", 0)], Some("a"), &[2]);
    assert_eq!(take_topics(&mut backfill, 9), ["a"]);
    assert_eq!(leg(&mut backfill), Some((vec![0], Some("a".to_owned()))));
    arrive(&mut backfill, &[], None, &[]);
    take_topics(&mut backfill, 9);
    assert_eq!(leg(&mut backfill), Some((vec![1, 3], None)));
    arrive(&mut backfill, &[], None, &[]);
    take_topics(&mut backfill, 9);
    assert_eq!(leg(&mut backfill), Some((vec![2], None)));
    backfill.on_page(backfill.read_id, None);
    assert_eq!(
        leg(&mut backfill),
        Some((vec![2], None)),
        "an unanswered read is retried"
    );
    arrive(&mut backfill, &[("d", 0)], None, &[]);
    assert_eq!(take_topics(&mut backfill, 9), ["d"]);
    assert!(backfill.is_finished());
}

#[test]
fn a_live_message_suppresses_retained_ones_that_are_not_newer() {
    let mut backfill = owed("#");
    backfill.record_live(&message("same", 5));
    leg(&mut backfill);
    backfill.record_live(&message("newer", 6));
    backfill.record_live(&message("older", 4));
    let page = [
        ("newer", 5),
        ("older", 5),
        ("other", 5),
        ("same", 5),
        ("waits", 5),
    ];
    arrive(&mut backfill, &page, None, &[]);
    assert_eq!(take_topics(&mut backfill, 2), ["older", "other"]);
    backfill.record_live(&message("waits", 6));
    assert!(take_topics(&mut backfill, 9).is_empty());
    leg(&mut backfill);
    // This also applies to later pages, but not to a later subscription.
    subscribe(&mut backfill, "s/#");
    arrive(&mut backfill, &[("same", 5)], None, &[]);
    assert!(take_topics(&mut backfill, 9).is_empty());
    leg(&mut backfill);
    arrive(&mut backfill, &[("same", 5)], None, &[]);
    assert_eq!(take_topics(&mut backfill, 9), ["same"]);
}

#[test]
fn a_backfilled_message_suppresses_its_live_duplicate() {
    let mut backfill = owed("a");
    let stored = Pending::Ready(Outcome::Done);
    let delivery_at = |qos| delivery(message("a", 5), qos);
    backfill.record_backfilled(&delivery_at(Qos::AtLeastOnce), &stored);
    assert!(
        backfill
            .take_duplicate(&delivery_at(Qos::ExactlyOnce))
            .is_none(),
        "the live message has a higher QoS"
    );
    assert!(
        backfill
            .take_duplicate(&delivery(message("a", 6), Qos::AtMostOnce))
            .is_none()
    );
    assert!(
        backfill
            .take_duplicate(&delivery_at(Qos::AtLeastOnce))
            .is_some()
    );
    assert!(
        backfill
            .take_duplicate(&delivery_at(Qos::AtLeastOnce))
            .is_none(),
        "published twice"
    );
    backfill.record_backfilled(&delivery_at(Qos::AtLeastOnce), &stored);
    backfill.record_live(&message("a", 4));
    assert!(
        backfill
            .take_duplicate(&delivery_at(Qos::AtLeastOnce))
            .is_none(),
        "the latest state comes last"
    );
    backfill.record_backfilled(
        &delivery_at(Qos::AtLeastOnce),
        &Pending::Ready(Outcome::Unavailable),
    );
    assert!(
        backfill
            .take_duplicate(&delivery_at(Qos::AtLeastOnce))
            .is_none(),
        "the backfilled copy was not stored"
    );
}

#[test]
fn the_topic_limit_allows_duplicates_but_no_stale_messages() {
    for is_in_flight in [true, false] {
        let mut backfill = owed("#");
        leg(&mut backfill);
        backfill.record_live(&message("a", 6));
        let serial = backfill.read_id;
        let page = [("a", 5), ("b", 5)];
        if !is_in_flight {
            arrive(&mut backfill, &page, None, &[]);
        }
        for number in 0..TOPICS_MAX {
            backfill.record_live(&message(&number.to_string(), 6));
        }
        if is_in_flight {
            backfill.on_page(serial, Some(RetainedPage::default()));
            assert_eq!(leg(&mut backfill), Some((vec![0, 2], None)), "read again");
        } else {
            assert_eq!(take_topics(&mut backfill, 9), ["b"]);
        }
    }
}

#[test]
fn a_page_of_a_subscription_that_is_gone_is_dropped() {
    let mut backfill = owed("a/#");
    subscribe(&mut backfill, "b/#");
    leg(&mut backfill);
    let serial = backfill.read_id;
    backfill.remove(&filter("a/#"));
    backfill.on_page(serial, Some(RetainedPage::default()));
    assert!(
        matches!(backfill.next(SHARDS, owner), Next::Read { filter: wanted, .. } if wanted == filter("b/#"))
    );
}
