use proptest::prelude::*;

use super::{device_facts::QueryableDevice, *};
use crate::{
    device::{Attributes, DeviceRecord, Kind, Presence},
    ids::Name,
    time::Timestamp,
};

fn parse(text: &str) -> Query {
    Query::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn camera() -> DeviceRecord {
    let pairs = |pairs: &[(&str, &str)]| {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    };
    DeviceRecord {
        presence: Presence::Offline,
        config_version: 12,
        attributes: Attributes {
            device_type: Some("camera".to_owned()),
            site: Some("North Hall".to_owned()),
            region: None,
            unattached_use: None,
            is_in_service_elsewhere: false,
            seen_outside_site: None,
            groups: ["doors", "Floor-3"]
                .map(|group| Name::parse(group).expect(group))
                .into(),
            tags: pairs(&[("rack", "a-b"), ("floor", "3")]),
            free_form: pairs(&[
                ("model", "X200"),
                ("firmware", "1.10"),
                ("street", "STRASSE Ü"),
            ]),
            ..Attributes::default()
        },
        ..DeviceRecord::new(Kind::Device, Timestamp::from_millis(1_700_000_000_000))
    }
}

fn matches(query: &str, record: &DeviceRecord) -> bool {
    let (id, flapping) = ("cam:7", false);
    parse(query).matches(&QueryableDevice {
        id,
        record,
        flapping,
    })
}

#[test]
fn fleet_indexing_syntax_is_accepted() {
    for good in [
        "*",
        "hq",
        "state:offline AND site:hq AND attributes.model:x2*",
        "site:(hq OR \"north hall\") -state:online",
        "NOT (type:cam* OR type:f?) region:eu",
        "shadow.reported.battery:[0 TO 20}",
        "shadow.reported.t:>=-5 connectivity.timestamp:<1700000000000",
        "shadow.name.config.reported.v:{-5 TO -1]",
        r"id:a\:b tags.rack:a-b thingName:my\ thing",
        "attributes.serial:*",
    ] {
        parse(good);
    }
}

#[test]
fn errors_report_their_column() {
    for (bad, column, cause) in [
        ("", 1, "a value is missing"),
        ("site:", 6, "a value is missing"),
        ("site:hq AND", 12, "a value is missing"),
        ("(site:hq", 9, "never closed"),
        ("site:hq)", 8, "never opened"),
        ("größe:1", 1, "unknown field `größe`"),
        ("ü stat:offline", 3, "did you mean `state`?"),
        ("site:\"hq", 6, "never closed"),
        ("t:1", 1, "unknown field"),
        ("tags.:1", 1, "unknown field"),
        (
            "connectivity.connectedx:true",
            1,
            "`connectivity.connected`?",
        ),
        ("tags.a:[1 5]", 11, "like [1 TO 5]"),
        ("tags.a:(b:c)", 9, "inside the values"),
        ("\"site\":hq", 1, "without quotes"),
        ("id:a:b", 5, "needs quotes"),
    ] {
        let error = Query::parse(bad).expect_err(bad);
        assert_eq!(error.column, column, "{bad}: {error}");
        assert!(error.cause.contains(cause), "{bad}: {error}");
    }
}

#[test]
fn a_query_has_bounds() {
    let terms = |count| vec!["site:hq"; count].join(" ");
    parse(&terms(USER_LIMITS.max_terms));
    assert!(Query::parse(&terms(USER_LIMITS.max_terms + 1)).is_err());
    let deep = format!("{}a{}", "(".repeat(400), ")".repeat(400));
    assert!(Query::parse(&deep).is_err());
    assert!(
        Query::try_from(deep).is_err(),
        "the limit also applies to queries from other nodes"
    );
    assert!(Query::parse(&"a".repeat(Query::BYTES_MAX + 1)).is_err());
}

#[test]
fn a_record_is_compared_as_fleet_indexing_does() {
    let record = camera();
    for yes in [
        "*",
        "state:offline",
        "STATE offline type:CAMERA OR id:nobody",
        "camera",
        "x200",
        "thingName:cam* AND thingTypeName:c?mera",
        r"id:cam\:7 id:\cam*7",
        "id:\"cam:7\"",
        "site:\"north hall\" site:north\\ hall site:(hq OR north*)",
        "site:*hall site:*rt*a*l",
        "attributes.street:\"strasse ü\"",
        "attributes.model:* tags:a-b",
        "group:doors groups:floor-3 thingGroupNames:(x OR door*) floor-3 NOT group:gates",
        "-region:* NOT region:eu",
        "config_version:12 config_version:>9 config_version:[12 TO *] config_version:1*",
        "config_version:v0.12 config_version:<v1.0 config_version:[v0.9 TO v0.100]",
        "tags.floor:[1 TO 10] tags.floor:>-1 tags.floor:<=3.0",
        "attributes.model:[x100 TO x300}",
        "connectivity.connected:false registry.version:1 flapping:false",
        "state:online OR state:offline type:camera",
        "(state:online OR state:offline) type:camera",
        "state:(NOT online)",
    ] {
        let yes = yes.strip_prefix("STATE ").unwrap_or(yes);
        assert!(matches(yes, &record), "{yes}");
    }
    for no in [
        "state:online",
        "cam",
        "attributes.Model:*",
        "attributes.firmware:1.1",
        "site:\"north*\"",
        "id:cam?",
        "region:*",
        "config_version:{12 TO 20]",
        "tags.floor:{3 TO 10]",
        "attributes.model:<5",
        "tags.floor:[a TO z]",
        "state:offline AND type:door OR state:online",
        "connectivity.timestamp:>1800000000000",
        "NOT *",
    ] {
        assert!(!matches(no, &record), "{no}");
    }
}

#[test]
fn an_unsupported_field_evaluates_to_unknown() {
    let record = camera();
    let query = parse("site:north* NOT thingId:1.2");
    let error = query.check_supported().expect_err("nobody keeps it");
    assert_eq!(error.column, 17);
    assert!(error.cause.contains("`thingId`"), "{error}");
    assert!(!matches(query.as_str(), &record));
    assert!(
        matches("thingId:1.2 OR type:camera", &record),
        "the known operand decides"
    );
}

#[test]
fn a_composed_query_round_trips() {
    let record = camera();
    let sites = (0..50).map(|site| parse(&format!("site:s{site} OR site:x")));
    let any = sites.reduce(|all, site| all.or(&site)).expect("fifty");
    let scope = any.or(&parse("type:cam*")).and(&parse("state:offline"));
    let read = Query::try_from(String::from(scope.clone())).expect("readable");
    assert_eq!(read.tree, scope.tree, "{read}");
    let device = QueryableDevice {
        id: "a",
        record: &record,
        flapping: false,
    };
    assert!(scope.matches(&device) && !any.matches(&device));
}

#[test]
fn a_query_with_a_trailing_backslash_can_be_composed() {
    for text in [r"site:a\", r"site:a\\", r"site:a\\\"] {
        let composed = parse(text).and(&parse("type:cam"));
        let read = Query::try_from(composed.to_string()).expect("readable");
        assert_eq!(read.tree, composed.tree, "{text}");
    }
}

#[test]
fn a_field_of_a_later_release_is_unknown() {
    let later = Query::try_from("type:camera NOT colour:red".to_owned()).expect("readable");
    assert!(later.check_supported().is_err());
    let record = camera();
    let device = QueryableDevice {
        id: "a",
        record: &record,
        flapping: false,
    };
    assert!(!later.matches(&device) && !later.excludes(&device));
}

#[test]
fn shorthands_become_the_basic_syntax() {
    let now = Timestamp::from_millis(1_800_000_000_000);
    for (typed, basic) in [
        ("attributes.watts<5", "attributes.watts:<5"),
        ("NOT tags.t >= -2", "NOT tags.t: >= -2"),
        ("site:hq,plant", r"site:(hq OR plant OR hq\,plant)"),
        ("NOT site:(hq, plant) x", "NOT site:((hq OR plant)) x"),
        ("site:\"a b\" , c*,or", r#"site:("a b" OR c* OR \or)"#),
        ("state:stale|offline", "state:(stale OR offline)"),
        (
            "attributes.t:(-5 OR -10)",
            r"attributes.t:((\-5) OR (\-10))",
        ),
        ("metrics.t:-5,-10", r"metrics.t:(\-5 OR \-10)"),
        ("last_seen>now-1h", "last_seen:>1799996400000"),
        (
            "last_seen:[2020-01-01 TO now}",
            "last_seen:[1577836800000 TO 1800000000000}",
        ),
        (
            "connectivity.timestamp:<2020-01-01T02:00:00+02:00 a",
            "connectivity.timestamp:<1577836800000 a",
        ),
        (
            r#"near:1,2,3 site:"a,b" site:a\,b id:(cam* -cam-1)"#,
            r#"near:1,2,3 site:"a,b" site:a\,b id:(cam* -cam-1)"#,
        ),
    ] {
        let query = Query::parse_at(typed, now).expect(typed);
        assert_eq!(query.as_str(), basic);
        assert_eq!(
            Query::try_from(basic.to_owned()).expect(basic).tree,
            query.tree
        );
        assert_eq!(parse(basic).tree, query.tree, "{basic}");
    }
    let ids: Vec<_> = (0..60).map(|id| format!("d{id}")).collect();
    assert!(matches(
        &format!("type:{},camera", ids.join(",")),
        &camera()
    ));
    assert!(!matches("tags.floor:(-3 OR -10)", &camera()));
}

#[test]
fn a_value_of_the_wrong_type_is_rejected_at_its_column_unless_it_is_stored() {
    for (text, column, cause) in [
        ("metrics.battery:<20%", 18, "without a unit"),
        ("metrics.t:2,5", 11, "with a point"),
        ("tags.weight:>5kg", 14, "not a number"),
        ("site:a,b site:!hq", 15, "operator"),
        ("site:!=hq", 6, "operator"),
        ("site:(hq plant)", 10, "`OR`"),
        ("site:hq, type:x", 10, "after the separator"),
        ("config_version:>v2", 17, "like `v2.10`"),
        ("state:>online", 8, "no order"),
        ("last_seen:>yesterday", 12, "not a time"),
        ("last_seen:>1700000000", 12, "not a time"),
        ("last_seen:2020-01-01", 11, "compare it"),
        ("last_seen:>now-1h", 12, "lists and counts"),
        ("tags.built:>now-1d", 13, "only `last_seen`"),
        ("tags.built:>31/01/2027", 13, "not as a date"),
        ("site IN (hq, plant)", 6, "not an operator"),
        ("site NOT like hq", 10, "not an operator"),
        ("metrics.battery≥20", 1, "typographic"),
        ("tags.t:>\u{2212}6", 9, "typographic"),
        ("metrics.t:[20 TO 10]", 12, "lower bound first"),
        (
            "last_seen:[2021-01-01 TO 2020-01-01]",
            12,
            "lower bound first",
        ),
        ("last_seen:>now - 1h", 12, "without spaces"),
        ("last_seen:>1790000000000000", 12, "not a time"),
        ("reason:gateway_los", 8, "GATEWAY_LOST"),
    ] {
        let error = Query::parse(text).expect_err(text);
        assert!(
            error.column == column && error.cause.contains(cause),
            "{text}: {error}"
        );
        assert_eq!(Query::parse_stored(text).expect(text).as_str(), text);
    }
    assert_eq!(
        Query::parse("site:a,b state:ofline").unwrap_err().column,
        16
    );
    assert_eq!(Query::parse("metrics.t=>20").unwrap_err().column, 10);
    for good in [
        "reason:connection_lost",
        "made in",
        "tags.version:[2.9 TO 2.10]",
        "tags.size:\"≥5\"",
    ] {
        parse(good);
    }
}

#[test]
fn versions_in_attributes_are_ordered_as_versions() {
    for text in [
        "attributes.firmware:>1.9",
        "attributes.firmware:[v1.2 TO 1.10.1}",
    ] {
        assert!(matches(text, &camera()), "{text}");
    }
}

/// Texts that are nearly queries.
fn noise() -> impl Strategy<Value = String> {
    let token = prop::sample::select(vec![
        "site",
        "state",
        ":",
        "(",
        ")",
        "[",
        "]",
        "{",
        "}",
        " ",
        "AND",
        " OR ",
        "NOT ",
        "-",
        "\"",
        "\\",
        "*",
        "?",
        "TO",
        "<",
        ">=",
        "ü",
        "tags.",
        "a",
        "7",
        ",",
        "last_seen",
        "now",
    ]);
    prop::collection::vec(token, 0..40).prop_map(|parts| parts.concat())
}

/// Queries of terms that hold for some records.
fn query() -> impl Strategy<Value = String> {
    let term = prop::sample::select(vec![
        "state:offline",
        "type:door",
        "region:*",
        "x200",
        "group:a",
        "thingId:1",
        "tags.floor:>2",
        "site:n*",
        "*",
    ]);
    let term = term.prop_map(str::to_owned);
    term.prop_recursive(3, 10, 2, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} OR {b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a} {b})")),
            inner.prop_map(|a| format!("NOT {a}")),
        ]
    })
}

proptest! {
    #[test]
    fn any_text_is_a_query_or_an_error_at_one_of_its_columns(text in noise()) {
        if let Err(error) = Query::parse(&text) {
            prop_assert!((1..=text.chars().count() + 1).contains(&error.column), "{}", error);
        }
    }

    #[test]
    fn double_negation_cancels(text in query()) {
        let plain = parse(&text);
        let twice = parse(&format!("NOT NOT {text}"));
        prop_assert_eq!(&twice.tree, &plain.tree);
        prop_assert_eq!(parse(&format!("NOT (NOT {text})")).tree, plain.tree);
    }

    #[test]
    fn negation_follows_three_valued_logic(text in query()) {
        let record = camera();
        let facts = QueryableDevice { id: "a", record: &record, flapping: false };
        let (plain, opposite) = (parse(&text), parse(&format!("NOT {text}")));
        prop_assert_eq!(plain.matches(&facts), opposite.excludes(&facts));
        prop_assert!(!(plain.matches(&facts) && opposite.matches(&facts)));
    }
}

#[test]
fn an_unknown_state_is_rejected_with_a_suggestion() {
    for (text, column, hint) in [
        ("state:offlin", 7, "did you mean `offline`?"),
        (
            "site:hq state:(online OR ofline)",
            26,
            "did you mean `offline`?",
        ),
        (
            "state:\"broken\"",
            7,
            "expected one of never, online, stale, offline",
        ),
    ] {
        let error = Query::parse(text).expect_err(text);
        assert_eq!(error.column, column, "{text}: {error}");
        assert!(error.to_string().contains(hint), "{text}: {error}");
    }
    assert!(matches("state:OFFLINE -state:on*", &camera()));
}

#[test]
fn queries_that_would_silently_match_nothing_are_rejected() {
    for (text, column, cause) in [
        ("site:hq and type:x", 9, "`AND`"),
        ("site:(a Or b)", 9, "`OR`"),
        ("not site:hq", 1, "`NOT`"),
        ("a || b", 3, "`OR`"),
        ("a site=hq", 3, "`field:value`"),
        ("site != hq", 6, "`field:value`"),
        ("maintenance:yes", 13, "true"),
        ("near:52.5,13.4", 6, "LAT,LNG,KM"),
        ("bbox:0,0,1,91", 6, "latitude"),
    ] {
        let error = Query::parse(text).expect_err(text);
        assert!(
            error.column == column && error.cause.contains(cause),
            "{text}: {error}"
        );
    }
    for value in ["region:or", "\"and\"", "android", "YWJj=="] {
        assert!(Query::parse(value).is_ok(), "{value}");
    }
}

#[test]
fn quotes_and_versions_that_would_choose_other_devices_are_refused() {
    for (text, column, cause) in [
        ("NOT site:“hq”", 10, "use \" for quotes, not “"),
        ("site:'north hall'", 6, "use \" for quotes, not '"),
        (
            "config_version:<2.10",
            17,
            "write `v2.10` in place of `2.10`",
        ),
        (
            "config_version:(v1.0 OR v1,1)",
            25,
            "write `v1.1` in place of `v1,1`",
        ),
        ("firmware:[2.0 TO 2,1]", 18, "write `2.1` in place of `2,1`"),
    ] {
        let error = Query::parse(text).unwrap_err();
        assert_eq!((error.column, error.cause.as_str()), (column, cause));
    }
    for text in [
        "site:o'hare",
        "site:\"'t Zand\"",
        "config_version:V2.10",
        "tags.size:2,1",
    ] {
        assert!(Query::parse(text).is_ok(), "{text}");
    }
}
