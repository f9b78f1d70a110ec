use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::{
    device::{Attributes, DeviceRecord, DisconnectReason, Kind, Presence, Reason},
    ids::Name,
    query::Query,
    time::Timestamp,
};

/// A record, whether it was flapping when indexed, and whether it is flapping now.
type Device = (DeviceRecord, bool, bool);

fn id(number: u8) -> DeviceId {
    // Make the ID order differ from both the numeric and the case-insensitive order.
    let name = if number.is_multiple_of(3) {
        "Cam"
    } else {
        "cam"
    };
    DeviceId::parse(&format!("{name}-{}", number.reverse_bits())).expect("an id")
}

fn known<'a>(id: &'a DeviceId, (record, _, flapping): &'a Device) -> QueryableDevice<'a> {
    QueryableDevice {
        id: id.as_str(),
        record,
        flapping: *flapping,
    }
}

fn text() -> impl Strategy<Value = String> {
    let long = "x2".repeat(100);
    let texts = [
        "x200",
        "X200",
        "x210",
        "hq",
        "HQ",
        "plant-1",
        "plant-2",
        "3",
        "3.0",
        "12",
        "Straße Ü",
        "strasse ü",
        "",
        "true",
        "offline",
        "a b",
        "*",
    ];
    let mut texts: Vec<String> = texts.map(str::to_owned).into();
    texts.extend([long.clone(), format!("{long}y")]);
    prop::sample::select(texts)
}

fn attributes() -> impl Strategy<Value = Attributes> {
    let name = || prop::sample::select(vec!["model", "Model", "floor", "b"]);
    let entries = || prop::collection::btree_map(name().prop_map(str::to_owned), text(), 0..4);
    let fact = || prop::option::of(text());
    let facts = (fact(), fact(), fact());
    // Sometimes exceed the indexing limit.
    let exceeds_limit = prop::bool::weighted(0.1);
    (facts, entries(), entries(), exceeds_limit).prop_map(
        |((device_type, site, region), tags, mut free_form, exceeds_limit)| {
            if exceeds_limit {
                free_form
                    .extend((0..40).map(|number| (format!("a{number:02}"), "x200".to_owned())));
            }
            let groups = tags.keys().map(|name| Name::parse(name).expect("a name"));
            let mut base = Attributes {
                maintenance: tags.len() == 1,
                ..Attributes::default()
            };
            base.location.zone.clone_from(&region);
            base.location.gps = site
                .as_ref()
                .and_then(|site| format!("0,{}", site.len()).parse().ok());
            let firmware = device_type
                .iter()
                .map(|text| ("firmware".to_owned(), vec![text.clone()]));
            base.derived.fields = firmware.collect();
            Attributes {
                device_type,
                site,
                region,
                groups: groups.collect(),
                tags,
                free_form,
                ..base
            }
        },
    )
}

fn device() -> impl Strategy<Value = Device> {
    let reasons = vec![
        Reason::NeverConnected,
        Reason::Connected,
        Reason::GatewayLost,
        Reason::Disconnected(DisconnectReason::KeepAliveTimeout),
    ];
    let status = (
        prop::sample::select(Presence::ALL.to_vec()),
        prop::sample::select(reasons),
        any::<bool>(),
    );
    // Flapping can end without an index update, but cannot start without one.
    let flapping = prop::sample::select(vec![(false, false), (true, false), (true, true)]);
    let numbers = (0..4_u64, 1..4_u64, 0..50_u64);
    (attributes(), status, flapping, numbers).prop_map(
        |(
            attributes,
            (presence, reason, listed),
            (was_flapping, is_flapping),
            (config_version, revision, since),
        )| {
            let record = DeviceRecord {
                presence,
                reason,
                listed,
                attributes,
                config_version,
                revision,
                since: Timestamp::from_millis(since),
                ..DeviceRecord::new(Kind::Device, Timestamp::from_millis(1))
            };
            (record, was_flapping, is_flapping)
        },
    )
}

const TERMS: &[&str] = &[
    "*",
    "x200",
    "x2*",
    "hq",
    "*-1",
    "cam-1*",
    "id:CAM-*",
    "id:cam-64",
    "id:(CAM-64 OR cam-0 OR cam-192 OR none)",
    "thingName:?am-*2*",
    "state:offline",
    "state:(never OR on*)",
    "reason:CONNECTED",
    "reason:*",
    "flapping:true",
    "flapping:false",
    "flapping:*",
    "listed:true",
    "type:X200",
    "site:hq",
    "site:*",
    "region:pl*",
    "region:\"straße ü\"",
    "group:floor",
    "thingGroupNames:m*",
    "tags.floor:>=3",
    "tags.floor:[1 TO 12}",
    "tags:x2*",
    "tags.model:*",
    "attributes.model:x2*",
    "attributes.Model:x200",
    "attributes:hq",
    "attributes.a39:x200",
    "attributes.b:<5",
    "attributes.b:*y",
    "config_version:2",
    "config_version:>1",
    "config_version:*",
    "registry.version:1*",
    "registry.version:2",
    "connectivity.connected:false",
    "connectivity.timestamp:<20",
    "connectivity.timestamp:*",
    "connectivity.disconnectReason:MQTT*",
    "thingId:1",
    "firmware:<4",
    "firmware:x2*",
    "zone:hq",
    "maintenance:true",
    "near:0,3,120",
    "bbox:4,0,9,1",
    "near:*",
    "shadow.reported.a:1",
];

fn query() -> impl Strategy<Value = String> {
    let term = prop::sample::select(TERMS);
    let term = term.prop_map(str::to_owned);
    term.prop_recursive(4, 10, 3, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} OR {b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} {b})")),
            inner.prop_map(|a| format!("NOT {a}")),
        ]
    })
}

/// Generates inserts, updates and removals.
fn fleet() -> impl Strategy<Value = Vec<(u8, Option<Device>)>> {
    let change = (0..40_u8, prop::option::weighted(0.8, device()));
    prop::collection::vec(change, 0..120)
}

fn indexed(changes: Vec<(u8, Option<Device>)>) -> (Index, BTreeMap<DeviceId, Device>) {
    let (mut index, mut fleet) = (Index::default(), BTreeMap::new());
    for (number, device) in changes {
        let id = id(number);
        if let Some(device) = device {
            let now = QueryableDevice {
                flapping: device.1,
                ..known(&id, &device)
            };
            index.put(&id, &now);
            fleet.insert(id, device);
        } else {
            index.remove(id.as_str());
            fleet.remove(&id);
        }
    }
    (index, fleet)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_index_agrees_with_query_matching(changes in fleet(), text in query()) {
        let (index, fleet) = indexed(changes);
        let query = Query::try_from(text).expect("a query");
        let wanted = |id: &DeviceId| query.matches(&known(id, &fleet[id]));
        let expected: Vec<_> = fleet.keys().filter(|id| wanted(id)).cloned().collect();
        let found = index.find(&query);
        let (tally, doubt) = found.tally(None);
        let sure = expected.iter().filter(|id| !doubt.contains(id));
        prop_assert_eq!(tally.count, sure.count() as u64, "{}", &query);
        // Every undecided device must have a documented cause.
        for id in &doubt {
            let (record, was_flapping, _) = &fleet[id];
            let attributes = &record.attributes;
            let texts = attributes.tags.values().chain(attributes.free_form.values());
            let facts = [&attributes.device_type, &attributes.site, &attributes.region].into_iter().flatten();
            let is_long = texts.chain(facts).any(|text| text.len() > 128);
            prop_assert!(*was_flapping || is_long || attributes.free_form.len() > 30, "{} {}", &query, id);
        }
        let page = found.page(None, usize::MAX);
        let page: Vec<_> = page.into_iter().filter(|id| wanted(id)).collect();
        prop_assert_eq!(page, expected, "{}", &query);
    }

    #[test]
    fn pages_follow_each_other_in_the_order_of_ids(changes in fleet(), limit in 1..9_usize) {
        let (index, fleet) = indexed(changes);
        let (mut all, mut after) = (Vec::new(), None::<DeviceId>);
        loop {
            let page = index.all().page(after.as_ref().map(DeviceId::as_str), limit);
            let Some(last) = page.last() else { break };
            after = Some(last.clone());
            all.extend(page);
        }
        prop_assert_eq!(all, fleet.into_keys().collect::<Vec<_>>());
    }

    #[test]
    fn index_counts_equal_per_device_counts(
        changes in fleet(),
        text in query(),
        by in prop::sample::select(vec![
            "site", "type", "state", "flapping", "connectivity.disconnectReason", "registry.version",
            "config_version", "tags.floor", "attributes.model", "attributes.a39", "firmware", "zone", "maintenance", "group",
        ]),
    ) {
        let (index, fleet) = indexed(changes);
        let query = Query::try_from(text).expect("a query");
        let by = Field::parse_grouping(by).expect("a field");
        let mut expected = Tally::default();
        for (id, device) in &fleet {
            let known = known(id, device);
            if query.matches(&known) {
                expected.add(&known, Some(&by));
            }
        }
        let (mut tally, doubt) = index.find(&query).tally(Some(&by));
        for id in &doubt {
            let known = known(id, &fleet[id]);
            if query.matches(&known) {
                tally.add(&known, Some(&by));
            }
        }
        prop_assert_eq!(tally, expected, "{}", &query);
    }

    #[test]
    fn removed_devices_leave_no_entries(changes in fleet()) {
        let (mut index, fleet) = indexed(changes);
        let ids: BTreeSet<_> = fleet.into_keys().collect();
        for id in &ids {
            index.remove(id.as_str());
        }
        let (tally, doubt) = index.all().tally(Some(&Field::Site));
        prop_assert_eq!((tally, doubt), (Tally::default(), Vec::new()));
        let query = Query::parse("site:* OR x2*").expect("a query");
        prop_assert!(index.find(&query).page(None, 1).is_empty());
    }
}

#[test]
fn a_site_is_counted_by_its_exact_name() {
    let mut index = Index::default();
    for (number, site) in ["hq", "HQ", "hq", "hq-2"].into_iter().enumerate() {
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::from_millis(1));
        record.attributes.site = Some(site.to_owned());
        let id = DeviceId::parse(&format!("d{number}")).expect("an id");
        index.put(&id, &known(&id, &(record, false, false)));
    }
    assert_eq!(
        ["hq", "HQ", "Hq", "hq-"].map(|site| index.count_at_site(site)),
        [2, 1, 0, 0]
    );
}

#[test]
fn truncation_keeps_the_most_frequent_values() {
    let values = [("a", 1), ("b", 5), ("c", 1), ("d", 2)];
    let mut tally = Tally {
        count: 9,
        values: values
            .map(|(value, count)| (value.to_owned(), count))
            .into(),
        ..Tally::default()
    };
    tally.truncate(2);
    assert_eq!(tally.ranked(), [("b", 5), ("d", 2)]);
    assert_eq!((tally.count, tally.others), (9, 2));
}

#[test]
fn an_unsuitable_grouping_field_is_rejected() {
    for (name, cause) in [
        ("id", "has a different value"),
        ("tags", "specify a key"),
        ("thingId", "yet"),
        ("sit", "did you mean `site`?"),
    ] {
        let error = Field::parse_grouping(name).expect_err(name);
        assert!(error.contains(cause), "{error}");
    }
}
