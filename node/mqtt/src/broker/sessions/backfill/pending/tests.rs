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

fn subscribe(owed: &mut Backfill, text: &str) {
    let place = owed.register(filter(text), Options::default());
    owed.activate(&[place]);
}

fn owed(text: &str) -> Backfill {
    let mut owed = Backfill::default();
    subscribe(&mut owed, text);
    owed
}

fn leg(owed: &mut Backfill) -> Option<(Vec<u16>, Option<String>)> {
    match owed.next(SHARDS, owner) {
        Next::Read { leg, .. } => {
            Some((leg.shards.iter().map(|shard| shard.0).collect(), leg.after))
        },
        Next::Nothing | Next::Enqueue => None,
    }
}

fn arrive(owed: &mut Backfill, topics: &[(&str, u64)], next: Option<&str>, refused: &[u16]) {
    let messages = topics.iter().map(|(topic, at)| message(topic, *at));
    let page = RetainedPage {
        messages: messages.collect(),
        next: next.map(str::to_owned),
        unserved_shards: refused.iter().map(|shard| ShardId(*shard)).collect(),
    };
    owed.on_page(owed.serial, Some(page));
}

/// Takes up to `count` messages from the page and returns their topics.
fn take_topics(owed: &mut Backfill, count: usize) -> Vec<String> {
    let client = ClientId::parse("reader").expect("valid");
    let taken = std::iter::from_fn(|| owed.take(&client)).take(count);
    taken.map(|(message, _)| message.topic.clone()).collect()
}

#[test]
fn each_owner_is_asked_for_its_shards_page_by_page() {
    let mut owed = owed("#");
    assert_eq!(leg(&mut owed), Some((vec![0, 2], None)));
    assert_eq!(leg(&mut owed), None, "one page at a time");
    arrive(&mut owed, &[("a", 0), ("b", 0)], Some("b"), &[]);
    assert_eq!(take_topics(&mut owed, 1), ["a"]);
    assert_eq!(
        take_topics(&mut owed, 9),
        ["b"],
        "the rest of the page is kept"
    );
    assert_eq!(leg(&mut owed), Some((vec![0, 2], Some("b".to_owned()))));
    arrive(&mut owed, &[], None, &[]);
    assert!(take_topics(&mut owed, 9).is_empty());
    assert_eq!(leg(&mut owed), Some((vec![1, 3], None)));
    arrive(&mut owed, &[("c", 0)], None, &[]);
    assert_eq!(take_topics(&mut owed, 9), ["c"]);
    assert!(owed.is_finished());
}

#[test]
fn a_filter_without_wildcards_asks_one_shard() {
    let shard = ShardId::for_key("a/b", SHARDS);
    assert_eq!(leg(&mut owed("a/b")), Some((vec![shard.0], None)));
}

#[test]
fn nothing_is_read_before_every_node_knows_the_subscription() {
    let mut owed = Backfill::default();
    let early = owed.register(filter("a"), Options::default());
    assert!(!owed.is_due() && leg(&mut owed).is_none());
    let place = owed.register(filter("a"), Options::default());
    owed.activate(&[early]);
    assert!(!owed.is_due(), "the subscription was replaced");
    owed.activate(&[place]);
    assert!(leg(&mut owed).is_some());
}

#[test]
fn a_shard_that_moved_is_read_on_at_its_next_owner() {
    let mut owed = owed("#");
    assert_eq!(leg(&mut owed), Some((vec![0, 2], None)));
    arrive(&mut owed, &[("a", 0)], Some("a"), &[2]);
    assert_eq!(take_topics(&mut owed, 9), ["a"]);
    assert_eq!(leg(&mut owed), Some((vec![0], Some("a".to_owned()))));
    arrive(&mut owed, &[], None, &[]);
    take_topics(&mut owed, 9);
    assert_eq!(leg(&mut owed), Some((vec![1, 3], None)));
    arrive(&mut owed, &[], None, &[]);
    take_topics(&mut owed, 9);
    assert_eq!(leg(&mut owed), Some((vec![2], None)));
    owed.on_page(owed.serial, None);
    assert_eq!(
        leg(&mut owed),
        Some((vec![2], None)),
        "an unanswered read is retried"
    );
    arrive(&mut owed, &[("d", 0)], None, &[]);
    assert_eq!(take_topics(&mut owed, 9), ["d"]);
    assert!(owed.is_finished());
}

#[test]
fn a_live_message_suppresses_retained_ones_that_are_not_newer() {
    let mut owed = owed("#");
    owed.record_live(&message("same", 5));
    leg(&mut owed);
    owed.record_live(&message("newer", 6));
    owed.record_live(&message("older", 4));
    let page = [
        ("newer", 5),
        ("older", 5),
        ("other", 5),
        ("same", 5),
        ("waits", 5),
    ];
    arrive(&mut owed, &page, None, &[]);
    assert_eq!(take_topics(&mut owed, 2), ["older", "other"]);
    owed.record_live(&message("waits", 6));
    assert!(take_topics(&mut owed, 9).is_empty());
    leg(&mut owed);
    // This also applies to later pages, but not to a later subscription.
    subscribe(&mut owed, "s/#");
    arrive(&mut owed, &[("same", 5)], None, &[]);
    assert!(take_topics(&mut owed, 9).is_empty());
    leg(&mut owed);
    arrive(&mut owed, &[("same", 5)], None, &[]);
    assert_eq!(take_topics(&mut owed, 9), ["same"]);
}

#[test]
fn a_backfilled_message_suppresses_its_live_duplicate() {
    let mut owed = owed("a");
    let kept = Pending::Ready(Outcome::Done);
    let first = |qos| delivery(message("a", 5), qos);
    owed.record_backfilled(&first(Qos::AtLeastOnce), &kept);
    assert!(
        owed.take_duplicate(&first(Qos::ExactlyOnce)).is_none(),
        "the live message has a higher QoS"
    );
    assert!(
        owed.take_duplicate(&delivery(message("a", 6), Qos::AtMostOnce))
            .is_none()
    );
    assert!(owed.take_duplicate(&first(Qos::AtLeastOnce)).is_some());
    assert!(
        owed.take_duplicate(&first(Qos::AtLeastOnce)).is_none(),
        "published twice"
    );
    owed.record_backfilled(&first(Qos::AtLeastOnce), &kept);
    owed.record_live(&message("a", 4));
    assert!(
        owed.take_duplicate(&first(Qos::AtLeastOnce)).is_none(),
        "the latest state comes last"
    );
    owed.record_backfilled(
        &first(Qos::AtLeastOnce),
        &Pending::Ready(Outcome::Unavailable),
    );
    assert!(
        owed.take_duplicate(&first(Qos::AtLeastOnce)).is_none(),
        "the backfilled copy was not stored"
    );
}

#[test]
fn the_topic_limit_allows_duplicates_but_no_stale_messages() {
    for is_on_its_way in [true, false] {
        let mut owed = owed("#");
        leg(&mut owed);
        owed.record_live(&message("a", 6));
        let serial = owed.serial;
        let page = [("a", 5), ("b", 5)];
        if !is_on_its_way {
            arrive(&mut owed, &page, None, &[]);
        }
        for number in 0..TOPICS_MAX {
            owed.record_live(&message(&number.to_string(), 6));
        }
        if is_on_its_way {
            owed.on_page(serial, Some(RetainedPage::default()));
            assert_eq!(leg(&mut owed), Some((vec![0, 2], None)), "read again");
        } else {
            assert_eq!(take_topics(&mut owed, 9), ["b"]);
        }
    }
}

#[test]
fn a_page_of_a_subscription_that_is_gone_is_dropped() {
    let mut owed = owed("a/#");
    subscribe(&mut owed, "b/#");
    leg(&mut owed);
    let serial = owed.serial;
    owed.remove(&filter("a/#"));
    owed.on_page(serial, Some(RetainedPage::default()));
    assert!(
        matches!(owed.next(SHARDS, owner), Next::Read { filter: wanted, .. } if wanted == filter("b/#"))
    );
}
