//! Lists, attributes and deletion.

use umbel_core::{
    device::{DisconnectReason, Presence},
    ids::{DeviceId, ShardId},
    query::Query,
};
use umbel_storage::{Ledger as _, Table};

use super::{Fixture, client, device, fast_config};
use crate::{
    EditError, Filter,
    device::{HistoryRange, Work},
    metrics::CommandKind,
};

async fn ids(world: &Fixture, filter: Filter, limit: usize) -> Vec<String> {
    let mut ids = Vec::new();
    let mut after: Option<DeviceId> = None;
    loop {
        let page = world
            .router
            .devices(filter.clone(), after, limit)
            .await
            .expect("readable");
        assert!(page.devices.len() <= limit);
        ids.extend(page.devices.iter().map(|view| view.id.as_str().to_owned()));
        after = page.next;
        if after.is_none() {
            return ids;
        }
    }
}

#[tokio::test]
async fn devices_are_listed_in_id_order_over_all_shards_each_once() {
    let world = Fixture::new(fast_config()).await;
    for number in 0..100 {
        world
            .router
            .create_device(&device(&format!("d{number:03}")), "{}".into())
            .await
            .expect("created");
    }
    let app = umbel_core::device::Connect {
        kind: umbel_core::device::Kind::App,
        ..world.connect_request(None)
    };
    world
        .router
        .connect(&client("app"), app)
        .await
        .expect("admitted");
    let expected: Vec<_> = (0..100).map(|number| format!("d{number:03}")).collect();
    for limit in [1, 7, 50, 100, 1000] {
        assert_eq!(
            ids(&world, Filter::default(), limit).await,
            expected,
            "pages of {limit}"
        );
    }
    let single_page = world.router.devices(Filter::default(), None, 1000).await;
    assert_eq!(
        single_page.map(|page| page.next),
        Ok(None),
        "nothing is left"
    );
}

#[tokio::test]
async fn a_full_last_page_has_no_next_cursor() {
    let world = Fixture::new(fast_config()).await;
    for id in ["a", "b", "c", "z"] {
        world
            .router
            .create_device(&device(id), "{}".into())
            .await
            .expect("created");
    }
    for id in ["a", "b", "c"] {
        world.connect(id, None).await;
    }
    let online = Filter {
        presences: vec![Presence::Online],
        ..Filter::default()
    };
    for (filter, limit, next) in [
        (Filter::default(), 4, None),
        (Filter::default(), 3, Some(device("c"))),
        (online.clone(), 3, None),
        (online, 2, Some(device("b"))),
    ] {
        let page = world
            .router
            .devices(filter, None, limit)
            .await
            .expect("read");
        assert_eq!((page.devices.len(), page.next), (limit, next));
    }
}

#[tokio::test]
async fn filters_combine() {
    let world = Fixture::new(fast_config()).await;
    let patches = [
        ("a", r#"{"type":"camera","site":"s1","tags":{"floor":"1"}}"#),
        ("b", r#"{"type":"camera","site":"s2"}"#),
        ("c", r#"{"type":"controller","site":"s1","region":"eu"}"#),
    ];
    for (id, patch) in patches {
        world
            .router
            .create_device(&device(id), patch.into())
            .await
            .expect("created");
    }
    world.connect("b", None).await;
    let cameras = Filter {
        device_type: Some("camera".to_owned()),
        ..Filter::default()
    };
    assert_eq!(ids(&world, cameras.clone(), 10).await, ["a", "b"]);
    let online = Filter {
        presences: vec![Presence::Online],
        ..cameras.clone()
    };
    assert_eq!(ids(&world, online, 10).await, ["b"]);
    let floor = Filter {
        tags: vec![("floor".to_owned(), "1".to_owned())],
        ..cameras
    };
    assert_eq!(ids(&world, floor, 10).await, ["a"]);
    let eu = Filter {
        region: Some("eu".to_owned()),
        ..Filter::default()
    };
    assert_eq!(ids(&world, eu, 10).await, ["c"]);
}

#[tokio::test]
async fn a_query_selects_devices_within_the_device_scope() {
    let world = Fixture::new(fast_config()).await;
    for (id, patch) in [
        (
            "a",
            r#"{"type":"camera","site":"hq","attributes":{"model":"X200"}}"#,
        ),
        ("b", r#"{"type":"camera","site":"hq"}"#),
        (
            "c",
            r#"{"type":"camera","site":"plant","attributes":{"model":"x210"}}"#,
        ),
        (
            "d",
            r#"{"type":"door","site":"hq","attributes":{"model":"x2"}}"#,
        ),
    ] {
        let created = world.router.create_device(&device(id), patch.into()).await;
        created.expect("created");
    }
    world.connect("c", None).await;
    let query = |text| Query::parse(text).expect(text);
    let query_filter = |text| Filter {
        query: Some(query(text)),
        ..Filter::default()
    };
    let scope = query("site:hq");
    for (text, all_ids, scoped_ids) in [
        (
            "type:camera attributes.model:x2*",
            &["a", "c"][..],
            &["a"][..],
        ),
        ("state:never NOT id:b", &["a", "d"], &["a", "d"]),
        ("state:online OR door", &["c", "d"], &["d"]),
    ] {
        for limit in [1, 10] {
            assert_eq!(
                ids(&world, query_filter(text), limit).await,
                all_ids,
                "{text}"
            );
            let filter = query_filter(text).within_scope(&scope);
            assert_eq!(ids(&world, filter, limit).await, scoped_ids, "{text}");
        }
    }
    assert_eq!(
        ids(&world, Filter::default().within_scope(&scope), 2).await,
        ["a", "b", "d"]
    );
    let plant = world.router.device(&device("c")).await.expect("read");
    assert!(!crate::visible(&scope, &plant.expect("a device")));
}

#[tokio::test]
async fn devices_are_counted_by_site() {
    let world = Fixture::new(fast_config()).await;
    let site_counts = async || {
        let sites = ["hq", "plant", "HQ"].map(str::to_owned).to_vec();
        world
            .router
            .count_devices_at_sites(sites)
            .await
            .expect("counted")
    };
    for (id, patch) in [
        ("a", r#"{"site":"hq"}"#),
        ("b", r#"{"site":"hq"}"#),
        ("c", "{}"),
    ] {
        let created = world.router.create_device(&device(id), patch.into()).await;
        created.expect("created");
    }
    assert_eq!(site_counts().await, [2, 0, 0]);
    world.connect("a", None).await;
    let plant = r#"{"site":"plant"}"#;
    for id in ["a", "c"] {
        let moved = world
            .router
            .set_attributes(&device(id), plant.into(), None)
            .await;
        moved.expect("changed");
    }
    assert_eq!(site_counts().await, [1, 2, 0]);
    for id in ["a", "b"] {
        let deleted = world.router.delete_device(&device(id), None).await;
        deleted.expect("deleted");
    }
    assert_eq!(site_counts().await, [0, 1, 0]);
}

#[tokio::test]
async fn attributes_change_only_at_the_revision_the_caller_has_seen() {
    let world = Fixture::new(fast_config()).await;
    let id = device("d");
    let missing = world.router.set_attributes(&id, "{}".into(), None).await;
    assert_eq!(missing.map(|_| ()), Err(EditError::NotFound));
    let view = world
        .router
        .create_device(&id, r#"{"site":"s1"}"#.into())
        .await
        .expect("created");
    let first_revision = view.record.revision;
    let duplicate = world.router.create_device(&id, "{}".into()).await;
    assert_eq!(duplicate.map(|_| ()), Err(EditError::Exists));
    let view = world
        .router
        .set_attributes(&id, r#"{"site":"s2"}"#.into(), Some(first_revision))
        .await
        .expect("changed");
    assert_eq!(
        (view.record.revision, view.record.attributes.site.as_deref()),
        (first_revision + 1, Some("s2"))
    );
    let stale_edit = world
        .router
        .set_attributes(&id, "{}".into(), Some(first_revision))
        .await;
    assert_eq!(
        stale_edit.map(|_| ()),
        Err(EditError::PreconditionFailed {
            revision: first_revision + 1
        })
    );
    let invalid_edit = world
        .router
        .set_attributes(&id, r#"{"tags":7}"#.into(), None)
        .await;
    assert!(matches!(invalid_edit, Err(EditError::Invalid(_))));
}

#[tokio::test]
async fn a_deleted_device_is_gone_evicted_and_its_next_epoch_is_higher() {
    let world = Fixture::new(fast_config()).await;
    let before = world.connect("d", None).await;
    world
        .router
        .delete_device(&device("d"), None)
        .await
        .expect("deleted");
    assert_eq!(world.router.device(&device("d")).await, Ok(None));
    let counts = world.router.counts().await.expect("counted");
    assert_eq!(counts.devices, crate::ByPresence::default());
    assert_eq!(world.count(Presence::Online), 0);
    assert_eq!(
        world.router.delete_device(&device("d"), None).await,
        Err(EditError::NotFound)
    );
    world.clock.advance(std::time::Duration::from_millis(10));
    let after = world.connect("d", None).await;
    assert!(after.epoch > before.epoch);
}

#[tokio::test]
async fn a_connection_does_not_write_large_attributes_again() {
    let world = Fixture::new(fast_config()).await;
    let row = |world: &Fixture, table| {
        let row = world.ledger.get(ShardId::for_key("d", 4), table, b"d");
        row.expect("readable")
    };
    let patch = format!(r#"{{"tags":{{"a":"{0}","b":"{0}"}}}}"#, "x".repeat(100));
    let created = world.router.create_device(&device("d"), patch.into()).await;
    created.expect("created");
    let registration = row(&world, Table::Device);

    let epoch = world.connect("d", None).await.epoch;
    let closed = world.disconnect("d", epoch, DisconnectReason::ClientInitiated);
    closed.await.expect("recorded");
    assert_eq!(row(&world, Table::Device), registration);

    let record = world.view("d").record;
    assert_eq!((record.epoch, record.attributes.tags.len()), (epoch, 2));
    let world = world.crash_and_restart(fast_config()).await;
    assert_eq!(world.view("d").record, record);
    assert_eq!(world.count(Presence::Offline), 1);

    // An erasure removes the earlier state from the registration.
    let (id, work) = (
        client("d"),
        Work::DeleteHistory(HistoryRange::Until(record.since)),
    );
    let erased = world
        .router
        .local()
        .call_actor(&id, CommandKind::Shadow, work, None);
    erased.await.expect("erased");
    assert_eq!(row(&world, Table::Connection), None);
    assert_eq!(world.view("d").record, record);

    world.connect("d", None).await;
    let deleted = world.router.delete_device(&device("d"), None).await;
    deleted.expect("deleted");
    assert_eq!(row(&world, Table::Device), None);
    assert_eq!(row(&world, Table::Connection), None);
}
