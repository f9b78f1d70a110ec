//! Device events: no duplicates, no losses and no orphaned rows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use umbel_core::{
    changes::{Author, AuthorKind},
    events::{
        Attachment, Confidence, EventError, EventPart, FileId, Filter, Limits, MediaFile,
        MediaLocation, Outcome, Position, Replacement,
    },
    ids::{ClientId, EventId, NodeId, PersonId, ShardId},
    message::Message,
    query::Query,
    streams::{SinkPort, SpoolFuture, StreamOutput},
    time::Timestamp,
};
use umbel_storage::{ledger::Ledger as _, table::Table};

use super::rpc::{
    CountEvents, EventCall, EventOperation, EventRequest, EventResponse, ListEvents, ListGarbage,
    ReplaceAttachments,
};
use crate::{
    Config, EventPage, EventStore, Written, caller,
    feed::{Delivery, Events, FleetEventKind},
    ports::Clock as _,
    tests::{Fixture, device, eventually, fast_config, wire_format::hex},
};

const HOUR: Duration = Duration::from_hours(1);
const HERE: MediaLocation = MediaLocation::Node(NodeId(1));

fn part(id: &str, minute: u64) -> EventPart {
    EventPart {
        kind: Some("k".to_owned()),
        at: Some(Timestamp::from_millis(minute * 60_000)),
        person: PersonId::parse("p").ok(),
        ..EventPart::new(EventId::parse(id).unwrap())
    }
}

fn picture(id: &str, at: Timestamp, nonce: u64) -> EventPart {
    let file = MediaFile {
        id: FileId { at, nonce },
        location: HERE,
    };
    let attachment = Attachment {
        file,
        offset: 2,
        size: 3,
        content_type: "t".to_owned(),
    };
    EventPart {
        attachments: [("i".to_owned(), attachment)].into(),
        ..EventPart::new(EventId::parse(id).unwrap())
    }
}

impl Fixture {
    async fn with_devices(config: Config, names: &[&str]) -> Self {
        let world = Self::new(config).await;
        for name in names {
            world.add(name).await;
        }
        world
    }

    async fn add(&self, name: &str) {
        let (id, record) = (device(name), format!(r#"{{"site":"{name}"}}"#));
        self.router.create_device(&id, record.into()).await.unwrap();
    }

    fn store(&self) -> EventStore {
        self.router.event_store()
    }

    async fn write(&self, name: &str, parts: Vec<EventPart>) -> Written {
        let written = self.store().write(&device(name), parts).await;
        written.unwrap().unwrap()
    }

    /// Lists events as `device/id`, using small pages.
    async fn listed(&self, filter: Filter) -> Vec<String> {
        let (mut all, mut before) = (Vec::new(), None);
        loop {
            let page = self.store().list(filter.clone(), before, 2).await.unwrap();
            let events = page.events.iter();
            all.extend(events.map(|event| format!("{}/{}", event.device, event.merged.id)));
            before = page.next;
            if before.is_none() {
                return all;
            }
        }
    }

    fn rows(&self, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
        let shards = (0..self.ledger.shards()).map(ShardId);
        let rows = |shard| self.ledger.scan(shard, table, &[], None, 99_999).unwrap();
        shards.flat_map(rows).collect()
    }
}

/// Counts the records in its spool.
#[derive(Default)]
struct SlowSink(Arc<AtomicUsize>);

impl SinkPort for SlowSink {
    fn offer(&self, _: StreamOutput<'_>) -> Option<SpoolFuture> {
        let spooled = Arc::clone(&self.0);
        Some(Box::pin(async move {
            tokio::task::yield_now().await;
            spooled.fetch_add(1, Ordering::SeqCst);
            Ok(())
        }))
    }

    fn tap(&self, _: &Message) -> Option<SpoolFuture> {
        None
    }

    fn is_bridge_connected(&self, _: &ClientId) -> Option<bool> {
        None
    }

    fn bridge_maps_to(&self, _: &ClientId, _: &str) -> Option<bool> {
        None
    }
}

#[tokio::test]
async fn a_retry_reaches_the_sinks_only_if_a_previous_owner_stored_the_event() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    world.write("a", vec![part("old", 1)]).await;
    let world = world.crash_and_restart(fast_config()).await;
    let sink = Arc::new(SlowSink::default());
    world
        .router
        .attach_sinks(Arc::clone(&sink) as Arc<dyn SinkPort>);
    world.clock.advance(HOUR);

    for (id, spooled) in [("old", 1), ("new", 2), ("new", 2)] {
        world.write("a", vec![part(id, 1)]).await;
        assert_eq!(sink.0.load(Ordering::SeqCst), spooled, "{id}");
    }
}

#[tokio::test]
async fn a_batch_takes_one_commit_and_a_retry_takes_none() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    let batch: Vec<_> = (0..300).map(|n| part(&n.to_string(), 300 - n)).collect();
    let before = world.ledger.proposals();
    assert_eq!(
        world.write("a", batch.clone()).await.outcomes,
        [Outcome::Created; 300]
    );
    assert_eq!(
        world.write("a", batch.clone()).await.outcomes,
        [Outcome::Unchanged; 300]
    );
    assert_eq!(world.ledger.proposals(), before + 1);
    let world = world.crash_and_restart(fast_config()).await;
    let arrived = world.store().arrivals(&device("a"), 0, 999).await.unwrap();
    assert!(arrived.into_iter().map(|event| event.merged).eq(batch));
    let since = Timestamp::from_millis(50 * 60_000);
    let counts = world
        .store()
        .counts(vec![device("a")], since)
        .await
        .unwrap();
    assert_eq!(counts[&device("a")], 251);
    assert_eq!(world.store().write(&device("b"), vec![]).await, Ok(None));
}

#[tokio::test]
async fn a_part_waits_for_the_commit_of_a_canceled_request() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    world.ledger.hold();
    assert!(
        world
            .write("a", vec![part("e", 1)])
            .now_or_never()
            .is_none()
    );
    let release = async {
        eventually("the second write is queued", || {
            world.ledger.held_proposal_count() == 2
        })
        .await;
        world.ledger.release();
    };
    let upload = vec![picture("e", world.clock.shared(), 1)];
    let (written, ()) = tokio::join!(world.write("a", upload), release);
    assert_eq!(
        (written.outcomes, written.referenced.len()),
        (vec![Outcome::Merged], 1)
    );
    let double = world
        .write("a", vec![picture("e", world.clock.shared(), 2)])
        .await;
    assert_eq!(double.referenced, []);
}

#[tokio::test]
async fn lists_are_newest_first_and_an_id_belongs_to_its_first_device() {
    let world = Fixture::with_devices(fast_config(), &["a", "b", "c"]).await;
    // Until its start arrives, the event uses its arrival time.
    world
        .write("a", vec![picture("1", world.clock.shared(), 1)])
        .await;
    world.write("a", vec![part("1", 1), part("4", 4)]).await;
    world.clock.advance(HOUR);
    world.write("b", vec![part("2", 2), part("1", 5)]).await;
    let stranger = EventPart {
        kind: Some("other".to_owned()),
        person: None,
        ..part("3", 3)
    };
    world.write("c", vec![stranger]).await;
    let minute = |minute: u64| Some(Timestamp::from_millis(minute * 60_000));
    let any = Filter::default;
    for (filter, expected) in [
        (any(), "b/1 a/4 c/3 b/2 a/1"),
        (
            Filter {
                person: PersonId::parse("p").ok(),
                ..any()
            },
            "b/1 a/4 b/2 a/1",
        ),
        (
            Filter {
                kind: Some("other".to_owned()),
                ..any()
            },
            "c/3",
        ),
        (
            Filter {
                device: Some(device("a")),
                ..any()
            },
            "a/4 a/1",
        ),
        (
            Filter {
                since: minute(2),
                until: minute(4),
                ..any()
            },
            "c/3 b/2",
        ),
        (
            Filter {
                devices: Query::parse("site:b OR site:c").ok(),
                ..any()
            },
            "b/1 c/3 b/2",
        ),
    ] {
        assert_eq!(world.listed(filter).await.join(" "), expected);
    }
    let id = EventId::parse("1").unwrap();
    let found = world.store().find(&id, None).await.unwrap();
    assert!(
        found
            .iter()
            .map(|event| event.device.as_str())
            .eq(["a", "b"])
    );
    let found = world.store().find(&id, Query::parse("site:b").ok()).await;
    assert_eq!(found.unwrap().len(), 1);
}

#[tokio::test]
async fn an_event_outlives_its_files_and_then_leaves_no_row() {
    let config = Config {
        events: Limits {
            events_per_device: 1,
            events_per_shard: 9,
            ..Limits::default()
        },
        ..fast_config()
    };
    let world = Fixture::with_devices(config, &["a"]).await;
    let (store, now, a) = (world.store(), world.clock.shared(), device("a"));
    let written = world
        .write("a", vec![part("e", 1), part("f", 1), picture("e", now, 1)])
        .await;
    let full = Outcome::Rejected(EventError::DeviceFull(1));
    assert_eq!(written.outcomes, [Outcome::Created, full, Outcome::Merged]);
    for files in [Some(1), Some(0), None] {
        world
            .router
            .local()
            .expire_events(HOUR * 2, HOUR)
            .await
            .expect("expired");
        let event = store.get(&a, &EventId::parse("e").unwrap()).await.unwrap();
        assert_eq!(event.map(|event| event.files().len()), files);
        world.clock.advance(HOUR);
    }
    let (shard, id) = (store.device_shard(&a), written.referenced[0]);
    assert_eq!(store.garbage(HERE).await, Ok([(shard, vec![id])].into()));
    store
        .mark_collected(shard, vec![MediaFile { id, location: HERE }])
        .await
        .unwrap();
    // Only the last sequence number remains.
    assert_eq!(
        [Table::Event, Table::Media].map(|table| world.rows(table).len()),
        [1, 0]
    );
    assert_eq!(
        world.write("a", vec![part("f", 1)]).await.outcomes,
        [Outcome::Created]
    );
}

#[tokio::test]
async fn a_deleted_event_of_a_person_does_not_come_back_unless_its_device_is_new() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    world.write("a", vec![part("e", 1)]).await;
    let store = world.store();
    store.delete(Filter::default(), false).await.unwrap();
    let late = vec![part("e", 1), picture("e", world.clock.shared(), 1)];
    let written = world.write("a", late).await;
    assert_eq!(written.outcomes, [Outcome::Unchanged; 2]);
    assert!(written.referenced.is_empty());
    world.clock.advance(Duration::from_secs(1));
    world
        .router
        .delete_device(&device("a"), None)
        .await
        .unwrap();
    world.add("a").await;
    assert_eq!(
        world.write("a", vec![part("e", 1)]).await.outcomes,
        [Outcome::Created]
    );
}

#[tokio::test]
async fn events_are_deleted_with_their_device_despite_a_crash() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    world
        .write("a", (0..600).map(|n| part(&n.to_string(), n)).collect())
        .await;
    world
        .router
        .delete_device(&device("a"), None)
        .await
        .unwrap();
    let world = world.crash_and_restart(fast_config()).await;
    world.add("a").await;
    assert_eq!(world.listed(Filter::default()).await, [""; 0]);
    while world
        .router
        .local()
        .expire_events(HOUR, HOUR)
        .await
        .expect("expired")
    {}
    assert_eq!(world.rows(Table::Event).len(), 1);
    assert_eq!(
        world.write("a", vec![part("0", 0)]).await.outcomes,
        [Outcome::Created]
    );
}

#[tokio::test]
async fn row_and_rpc_encodings_are_stable() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    let (a, at, shard) = (device("a"), Timestamp::from_millis(5), ShardId(4));
    let full_part = EventPart {
        ended_at: Some(at),
        confidence: Confidence::new(0.5),
        attachments: picture("e", at, 6).attachments,
        ..part("e", 1)
    };
    let written = world.write("a", vec![full_part.clone()]).await;
    let events = world.store().arrivals(&a, 0, 1).await.unwrap();
    let (file, next) = (
        full_part.attachments["i"].file,
        events.first().map(Position::from_event),
    );

    let operations = [
        EventOperation::Write(a.clone(), vec![full_part.clone()]),
        EventOperation::Get(a.clone(), full_part.id),
        EventOperation::Arrivals(a.clone(), 1, 2),
        EventOperation::Changes(1, 2),
        EventOperation::Delete(vec![1]),
        EventOperation::Held(vec![file.id]),
        EventOperation::Collected(vec![file]),
    ];
    let requests = operations
        .map(|operation| EventRequest::Shard(EventCall { shard, operation }))
        .into_iter();
    let requests = requests.chain([
        EventRequest::List(ListEvents {
            shards: vec![shard],
            filter: Filter::default(),
            before: next,
            limit: 9,
        }),
        EventRequest::Count(CountEvents {
            shards: vec![shard],
            devices: vec![a.clone()],
            since: at,
        }),
        EventRequest::Garbage(ListGarbage {
            shards: vec![shard],
            location: MediaLocation::Bucket,
        }),
    ]);

    let responses = [
        EventResponse::Done(()),
        EventResponse::Written(Some(written)),
        EventResponse::Page(EventPage { events, next: None }),
        EventResponse::Counts(vec![(a, 1)]),
        EventResponse::Held(vec![file.id]),
        EventResponse::Garbage(vec![(shard, file.id)]),
    ];

    let rows = [Table::Event, Table::Media]
        .map(|table| world.rows(table))
        .concat();
    let encoded = rows
        .iter()
        .map(hex)
        .chain(requests.map(|request| hex(&request)));
    let encoded: Vec<_> = encoded.chain(responses.iter().map(hex)).collect();
    assert_eq!(
        encoded,
        include_str!("events.golden").lines().collect::<Vec<_>>()
    );
}

#[tokio::test]
async fn a_replacement_releases_the_old_file_and_applies_only_once() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    let (store, a, at) = (world.store(), device("a"), Timestamp::from_millis(1));
    let [first, second, third] = [1, 2, 3].map(|nonce| picture("e", at, nonce));
    let [old, new] = [&first, &second].map(|part| part.attachments["i"].file);
    world.write("a", vec![first.clone()]).await;
    let before = store.get(&a, &first.id).await.unwrap().unwrap();
    let replace_with = |part: &EventPart, event_number| {
        let attachments = part.attachments.clone();
        vec![Replacement {
            event_number,
            old_file: old,
            attachments,
        }]
    };
    let shard = store.device_shard(&a);
    for (part, expected_files) in [
        (&second, vec![new.id]),
        (&second, vec![new.id]),
        (&third, vec![]),
    ] {
        let replaced = store.replace_attachments(shard, replace_with(part, before.number));
        assert_eq!(replaced.await.unwrap(), expected_files);
    }
    let after = store.get(&a, &first.id).await.unwrap().unwrap();
    assert_eq!((&after.merged, after.revision), (&second, before.revision));
    assert_eq!(store.garbage(HERE).await.unwrap()[&shard], [old.id]);

    let (shard, replacements) = (ShardId(4), replace_with(&second, 5));
    let request = EventRequest::Replace(ReplaceAttachments {
        shard,
        replacements,
    });
    assert_eq!(hex(&request), "04040105010100010101690102000102030174");
}

#[tokio::test]
async fn a_site_event_from_before_an_erasure_is_stored_but_not_announced() {
    let world = Fixture::with_devices(fast_config(), &["a"]).await;
    let cutoff = Timestamp::from_millis(120_000);
    let erasure = world
        .router
        .record_erasure(&device("a"), cutoff)
        .await
        .unwrap();
    world.router.clear_erased_device(erasure).await.unwrap();
    let mut feed = Events::new(&world.router.local().common.feed, None);

    let write = Box::pin(world.write("a", vec![part("old", 1), part("new", 3)]));
    let written = caller::with_author(Author::new(AuthorKind::Site, "hq"), write).await;
    assert_eq!(written.outcomes, [Outcome::Created; 2]);

    let Delivery::Event(first) = feed.next().await else {
        panic!("the feed has no event")
    };
    assert!(matches!(&first.kind, FleetEventKind::Event { id, .. } if id.as_str() == "new"));
}
