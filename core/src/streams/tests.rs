use bytes::Bytes;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    ids::{ClientId, DeviceId, Name},
    json::members,
    message::{Message, Qos},
    policy::{Context, Policy},
    query::Query,
    resource::Catalog,
    time::Timestamp,
};

/// 2026-12-05T08:00:00Z
const NOW: Timestamp = Timestamp::from_millis(1_796_457_600_000);

fn parse_stream(name: &str, spec: &Value) -> Result<Stream, String> {
    let (name, spec) = (
        Name::parse(name).unwrap(),
        members(&spec.to_string()).unwrap(),
    );
    Stream::from_spec(&name, &spec).map_err(|fault| format!("{}: {}", fault.pointer, fault.detail))
}

/// A stream on `t/{device}`, unless its spec has topics.
pub(super) fn stream(mut spec: Value) -> Stream {
    if spec.get("topics").is_none() {
        spec["topics"] = json!(["t/{device}"]);
    }
    parse_stream("s", &spec).unwrap()
}

fn built_in(name: &str) -> Stream {
    Catalog::default()
        .stream(&Name::parse(name).unwrap())
        .unwrap()
}

fn message(topic: &str, payload: impl AsRef<[u8]>) -> Message {
    let payload = Bytes::copy_from_slice(payload.as_ref());
    Message {
        publisher: Some(ClientId::parse("sender").unwrap()),
        ..Message::from_cluster(topic.to_owned(), payload, Qos::AtMostOnce, NOW)
    }
}

pub(super) fn decode(stream: &Stream, payload: impl AsRef<[u8]>) -> Decoded {
    stream
        .decode_message(&message("t/d", payload), Author::Trusted)
        .unwrap()
}

pub(super) fn telemetry(payload: impl AsRef<[u8]>) -> Decoded {
    let message = message("umbel/devices/d/telemetry", payload);
    built_in(TELEMETRY)
        .decode_message(&message, Author::Unverified)
        .unwrap()
}

/// Each report as `device seconds-from-now name=value…`, and the error.
pub(super) fn summarize(decoded: &Decoded) -> String {
    let reports = decoded.reports.iter().map(|report| {
        let seconds = (report.at.millis().cast_signed() - NOW.millis().cast_signed()) / 1000;
        let readings = report.readings.iter();
        let readings: Vec<_> = readings
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        format!("{} {seconds} {}", report.device, readings.join(" "))
    });
    let error = decoded.error.iter().map(|error| format!("! {error}"));
    reports.chain(error).collect::<Vec<_>>().join("; ")
}

#[test]
fn every_number_of_telemetry_is_a_metric_with_all_its_digits() {
    let payload = r#"{"t":21.300000000000004,"on":true,"s":"x7","air":{"co\u00b2":4e2,"pm":[1,-2]},"t2":null}"#;
    let expected = "d 0 t=21.300000000000004 air.co²=400 air.pm.0=1 air.pm.1=-2";
    assert_eq!(summarize(&telemetry(payload)), expected);
    assert_eq!(
        summarize(&telemetry(r#"{"a":1,"ab":2,"a":3}"#)),
        "d 0 a=3 ab=2"
    );
    assert_eq!(summarize(&telemetry("\u{feff}{\"a\":1}\r\n\0")), "d 0 a=1");
    assert_eq!(summarize(&telemetry(b"\xff\xfe7\0")), "d 0 value=7");
    let other = message("umbel/devices/d/telemetry/more", "{}");
    assert_eq!(
        built_in(TELEMETRY).decode_message(&other, Author::Trusted),
        None
    );
}

#[test]
fn excess_values_are_reported_and_the_rest_is_kept() {
    let many: serde_json::Map<_, _> = (0..200).map(|n| (format!("m{n:03}"), n.into())).collect();
    let deep = format!(r#"{{"a":1,"b":{}1{}}}"#, "[".repeat(5000), "]".repeat(5000));
    for (payload, expected_count, cause) in [
        (
            Value::from(many).to_string(),
            128,
            "`m128` is ignored: a report can have at most 128",
        ),
        (
            format!(r#"{{"a":1,"{}":2}}"#, "é".repeat(65)),
            1,
            "1 to 128 bytes",
        ),
        (r#"{"a":1,"b\n":2}"#.to_owned(), 1, "no control characters"),
        (r#"{"a":1,"b":1e999}"#.to_owned(), 1, "not a finite number"),
        (deep, 1, "below 8 levels"),
        (
            r#"{"a":1,"b":NaN}"#.to_owned(),
            1,
            "`b` is ignored: the value is not a finite number",
        ),
        (r#"{"a":1} x"#.to_owned(), 0, "trailing characters"),
        ("12abc".to_owned(), 0, "not JSON"),
        (String::new(), 0, "not JSON"),
        (r#"{"a":"b"}"#.to_owned(), 0, "no metric and no event"),
    ] {
        let decoded = telemetry(&payload);
        let readings = decoded.reports.iter().map(|report| report.readings.len());
        assert_eq!(readings.sum::<usize>(), expected_count, "{cause}");
        assert!(
            summarize(&decoded).contains(cause),
            "{}",
            summarize(&decoded)
        );
        assert_eq!(decoded.device, DeviceId::parse("d").ok());
    }
}

#[test]
fn a_plausible_device_timestamp_is_used() {
    let at = |time: &str| summarize(&telemetry(format!(r#"{{"timestamp":{time},"a":1}}"#)));
    for time in [
        "1796457540",
        "1796457540000",
        "1796457540000000",
        "1796457540000000000",
        r#""1796457540.0""#,
        r#""2026-12-05T08:59:00+01:00""#,
        r#""2026-12-05 07:59:00""#,
        r#""2026-12-05T08:59:00+0100""#,
        r#""2026-12-05 08:59:00 +0100""#,
    ] {
        assert_eq!(at(time), "d -60 a=1", "{time}");
    }
    for time in [
        "12345",
        "960000000",
        r#""2000-01-01T00:00:07Z""#,
        "-1",
        "1796458000",
        r#""yesterday""#,
        "{}",
    ] {
        assert!(at(time).starts_with("d 0 a=1; ! `"), "{}", at(time));
    }
    let batch = r#"[{"timestamp":1796457000,"a":1},{"timestamp":1796457060,"a":2}]"#;
    assert_eq!(summarize(&telemetry(batch)), "d -600 a=1; d -540 a=2");
    let long = telemetry(Value::from(vec![json!({"a": 1}); REPORTS_MAX + 1]).to_string());
    assert_eq!(long.reports.len(), REPORTS_MAX);
    assert_eq!(long.error, Some(DecodeError::TooManyReports));
}

#[test]
fn pointers_choose_name_and_scale() {
    let chosen = stream(json!({"metrics": [
        {"name": "celsius", "pointer": "/s/0/k", "scale": 0.1, "add": -273.15},
        {"pointer": "/a~1b"},
        {"pointer": "/door"},
        {"name": "power", "pointer": "/p"},
        {"pointer": "/missing"},
    ]}));
    let payload = r#"{"x":1,"s":[{"k":2942}],"a/b":" 7.5","door":true,"p":{"l1":1,"l2":2}}"#;
    let expected = "d 0 celsius=21.05 a/b=7.5 door=1 power.l1=1 power.l2=2";
    assert_eq!(summarize(&decode(&chosen, payload)), expected);
    for (kelvin, celsius) in [(2941.5, "21"), (2731.51, "0.001"), (0.5, "-273.1")] {
        let decoded = decode(&chosen, json!({"s": [{"k": kelvin}]}).to_string());
        assert_eq!(summarize(&decoded), format!("d 0 celsius={celsius}"));
    }
    let first = stream(json!({"metrics": [{"pointer": "/0/v"}]}));
    assert_eq!(
        summarize(&decode(&first, r#"[{"v":1},{"v":2}]"#)),
        "d 0 v=1"
    );
}

#[test]
fn a_heartbeat_without_metrics_produces_a_report() {
    let decode = |payload: &str| {
        let device = DeviceId::parse("d").unwrap();
        summarize(&built_in(HEARTBEATS).decode_heartbeat(&device, &message("h", payload)))
    };
    let payload = r#"{"metrics":{"cpu":45.2},"cv":{"frames":18},"queue":0}"#;
    assert_eq!(decode(payload), "d 0 cpu=45.2 cv.frames=18 queue=0");
    assert_eq!(decode("{}"), "d 0 ");
}

#[test]
fn events_have_a_kind_and_json() {
    let event = |spec: Value, payload: &str| {
        let decoded = decode(&stream(json!({"event": spec, "metrics": []})), payload);
        let event = decoded
            .reports
            .first()
            .and_then(|report| report.event.clone());
        event
            .map(|event| format!("{} {}", event.kind, event.data))
            .ok_or(decoded.error)
    };
    let with_pointers = json!({"kind_pointer": "/type", "data_pointer": "/what"});
    let opened = r#"{"type":"open","what":{"by":7}}"#;
    assert_eq!(
        event(with_pointers.clone(), opened).unwrap(),
        r#"open {"by":7}"#
    );
    assert_eq!(event(with_pointers, "{}"), Err(Some(DecodeError::Empty)));
    let fixed_kind = json!({"kind": "bell"});
    assert_eq!(
        event(fixed_kind.clone(), "{\n\"a\":1}").unwrap(),
        r#"bell { "a":1}"#
    );
    assert!(matches!(
        event(fixed_kind.clone(), "{oops"),
        Err(Some(DecodeError::Malformed { .. }))
    ));
    let long = json!({"log": "x".repeat(EVENT_BYTES_MAX)}).to_string();
    assert_eq!(event(fixed_kind, &long), Err(Some(DecodeError::Event)));
}

#[test]
fn frames_of_modbus_sensors_give_their_decimal_values() {
    let climate = "01 03 06 09 92 11 9E 02 A8 FC 3D";
    let cold = "01 03 06 FD F3 1F BD 01 9C A6 84";
    let long = "01 03 0C 32 30 32 30 36 32 38 30 31 30 31 5B 18 28 01";
    for (frame, kind, offset, scale, expected) in [
        (climate, "Int16", 3, 0.01, "d 0 v=24.5"),
        (climate, "Uint16", 5, 0.01, "d 0 v=45.1"),
        (climate, "Uint16", 7, 1.0, "d 0 v=680"),
        (cold, "Int16", 3, 0.01, "d 0 v=-5.25"),
        (cold, "Uint16", 3, 0.01, "d 0 v=650.11"),
        ("010304090004e27b26", "Uint16", 3, 0.1, "d 0 v=230.4"),
        (
            "0x01,0x03,0x04,0x09,0x00,0x04,0xE2",
            "Int16",
            5,
            0.001,
            "d 0 v=1.25",
        ),
        (long, "Int16", 6, 0.01, "d 0 v=123.42"),
        ("FF", "Int8", 0, 1.0, "d 0 v=-1"),
        ("FF", "Uint8", 0, 1.0, "d 0 v=255"),
        (
            "01 03",
            "Int16",
            6,
            0.01,
            "! metric `v` is ignored: it needs 8 bytes, and the frame has 2",
        ),
        (
            "1 3",
            "Int8",
            0,
            1.0,
            "! the payload is not hex: each byte needs two digits",
        ),
    ] {
        let metrics = json!([{"name": "v", "type": kind, "offset": offset, "scale": scale}]);
        let bare = stream(json!({"format": "hex", "metrics": metrics}));
        assert_eq!(summarize(&decode(&bare, frame)), expected, "{frame}");
        let wrapped =
            stream(json!({"format": "hex", "frame_pointer": "/data", "metrics": metrics}));
        let payload = json!({"data": frame, "rssi": -70}).to_string();
        assert_eq!(summarize(&decode(&wrapped, payload)), expected, "{frame}");
    }
}

#[test]
fn bytes_are_read_in_each_order_and_width() {
    let metrics = json!([
        {"name": "little", "type": "int32", "length": 3, "offset": 0, "endianness": "little"},
        {"name": "cdab", "type": "float32", "offset": 3, "endianness": "word-swapped"},
        {"name": "wide", "type": "float64", "offset": 7},
    ]);
    let frame = b"\xfe\xff\xff\x66\x66\x41\xaa\x3f\xf8\0\0\0\0\0\0";
    let expected = "d 0 little=-2 cdab=21.3 wide=1.5";
    let bytes = stream(json!({"format": "bytes", "metrics": metrics}));
    assert_eq!(summarize(&decode(&bytes, frame)), expected);
    let base64 = stream(json!({"format": "base64", "metrics": metrics}));
    assert_eq!(
        summarize(&decode(&base64, "/v//ZmZBqj/4AAAAAAAA\n")),
        expected
    );
}

#[test]
fn a_plain_number_is_named_by_its_topic() {
    let plain = stream(json!({"format": "number", "topics": ["home/{device}/{metric}", "t/+"]}));
    let summary = |topic, payload| {
        summarize(
            &plain
                .decode_message(&message(topic, payload), Author::Trusted)
                .unwrap(),
        )
    };

    assert_eq!(summary("home/lamp/watts", " 21.5\r\n"), "lamp 0 watts=21.5");
    assert_eq!(summary("home/lamp/power", "ON"), "lamp 0 power=1");
    assert_eq!(summary("t/x", "\"-3\""), "sender 0 value=-3");
    assert!(summary("t/x", "21,5").contains("`21,5` is not like `21.5`"));
    assert!(summary("t/x", "nan").contains("not a finite number"));
    assert!(summary("home/a b/watts", "1").contains("`a b` is not a valid device ID"));
}

#[test]
fn senml_is_resolved_against_its_base_fields() {
    let pack = r#"[{"bn":"urn:dev:ow:10e2:","bt":1796457500,"bv":100,"bu":"A","n":"volt","v":20.1},
        {"n":"amps","t":-5,"v":1,"s":7},{"n":"label","vs":"x"},{"n":"open","vb":true},{"bt":0,"n":"amps","t":-1,"v":2}]"#;
    let read = |base_name: &str, pack: &str| {
        let spec = json!({"format": "senml-json", "base_name": base_name, "topics": ["t/+"]});
        summarize(&decode(&stream(spec), pack))
    };
    let expected =
        "sender -105 amps=101 amps.sum=7; sender -100 volt=120.1 open=1; sender -1 amps=102";
    assert_eq!(read("drop", pack), expected);
    assert_eq!(
        read("device", pack),
        expected.replace("sender", "urn:dev:ow:10e2")
    );
    assert_eq!(
        read("keep", r#"[{"bn":"3303/0/","n":"5700","v":1}]"#),
        "sender 0 3303/0/5700=1"
    );
    for (pack, cause) in [
        (
            r#"[{"n":"a","v":1},{"bver":11}]"#,
            "only versions up to 10 are supported",
        ),
        (
            r#"[{"n":"a","v":1,"x_":1}]"#,
            "`x_` is a must-understand field that is not supported",
        ),
        (
            r#"[{"n":"a","v":"x"}]"#,
            "`v` has a value of the wrong type",
        ),
        (r#"{"n":"a","v":1}"#, "a pack must be an array of records"),
    ] {
        assert_eq!(
            read("keep", pack),
            format!("! the payload is not SenML: {cause}")
        );
    }
}

#[test]
fn senml_in_cbor_has_every_kind_of_number() {
    // [_ {-2: "s:", 0: "a", 2: 1.5 (16 bits)}, {_ 0: "b", 6: -5, 2: 4([-2, 27315]), 8: h'00'}, {0: "c", 2: 21.3 (32 bits)}]
    let pack = b"\x9f\xa3\x21\x62s:\x00\x61a\x02\xf9\x3e\x00\
        \xbf\x00\x61b\x06\x24\x02\xc4\x82\x21\x19\x6a\xb3\x08\x41\x00\xff\
        \xa2\x00\x61c\x02\xfa\x41\xaa\x66\x66\xff";
    let cbor = stream(json!({"format": "senml-cbor"}));
    assert_eq!(
        summarize(&decode(&cbor, pack)),
        "d -5 s:b=273.15; d 0 s:a=1.5 s:c=21.3"
    );
    for end in 0..pack.len() {
        assert!(summarize(&decode(&cbor, &pack[..end])).starts_with("! the payload is not SenML"));
    }
}

#[test]
fn a_payload_may_report_only_for_authorized_devices() {
    let gateway = stream(json!({"topics": ["t/+"], "device_pointer": "/id"}));
    let batch = message("t/x", r#"[{"id":"sender","a":1},{"id":7,"a":2}]"#);
    let sender = DeviceId::parse("sender").unwrap();
    let mut context = Context::new(sender.clone().into());
    context.thing = Some(sender.clone());
    let (device_policy, open_policy) = (
        Policy::device_default().compile(&context),
        Policy::open().compile(&context),
    );

    let summary = |author| summarize(&gateway.decode_message(&batch, author).unwrap());
    for author in [
        Author::Client(&device_policy),
        Author::Device(&sender, &device_policy),
        Author::Unverified,
    ] {
        assert!(
            summary(author)
                .starts_with("sender 0 a=1; ! the publisher has no permission to report for `7`")
        );
    }
    for author in [Author::Client(&open_policy), Author::Trusted] {
        assert_eq!(summary(author), "sender 0 a=1; 7 0 a=2");
    }
    assert!(summarize(&decode(&gateway, r#"{"a":1}"#)).starts_with("! no device is named"));
}

#[test]
fn basic_ingest_reaches_the_named_stream_if_enabled() {
    let device = |stream: &Stream, topic: &str| {
        let decoded = stream.decode_message(&message(topic, "1"), Author::Trusted)?;
        decoded.device.map(String::from)
    };
    let rule = stream(json!({"basic_ingest": true}));
    assert_eq!(device(&rule, "$aws/rules/s/t/d").as_deref(), Some("d"));
    assert_eq!(device(&rule, "t/d").as_deref(), Some("d"));
    assert_eq!(device(&rule, "$aws/rules/s/u/d"), None);
    assert_eq!(device(&rule, "$aws/rules/other/t/d"), None);
    assert_eq!(device(&stream(json!({})), "$aws/rules/s/t/d"), None);
    let bare = stream(json!({"basic_ingest": true, "topics": []}));
    assert_eq!(device(&bare, "$aws/rules/s").as_deref(), Some("sender"));
}

#[test]
fn spec_errors_point_to_the_invalid_field() {
    let frame = |metric: Value| json!({"format": "bytes", "metrics": [metric]});
    for (mut spec, fault) in [
        (json!({"topics": []}), "/spec/topics: is required"),
        (
            json!({"topics": ["a/{id}"]}),
            "/spec/topics/0: `{id}` is not a valid placeholder",
        ),
        (json!({"topics": ["a/#/b"]}), "/spec/topics/0: wildcard"),
        (
            json!({"topics": ["$aws/rules/s/#"]}),
            "/spec/topics/0: give the stream the name of the rule",
        ),
        (
            json!({"topics": ["{metric}"]}),
            "/spec/topics: `{metric}` requires",
        ),
        (
            json!({"device_pointer": "/id"}),
            "/spec/topics: the payload names the device",
        ),
        (
            json!({"time_pointer": "ts"}),
            "/spec/time_pointer: is not a JSON pointer",
        ),
        (
            json!({"format": "number", "event": {}}),
            "/spec/event: applies only to JSON payloads",
        ),
        (json!({"event": {}}), "/spec/event: requires either"),
        (json!({"format": "hex"}), "/spec/metrics: is required"),
        (
            frame(json!({"name": "a", "offset": 0, "type": "word"})),
            "/spec/metrics/0/type: must be one of int8",
        ),
        (
            frame(json!({"name": "a", "offset": 0, "type": "float32", "length": 2})),
            "/spec/metrics/0/length",
        ),
        (
            json!({"metrics": [{"pointer": "/a", "scale": "0,1"}]}),
            "/spec/metrics/0/scale",
        ),
        (
            json!({"metrics": [{"pointer": "/a"}, {"pointer": "/a"}]}),
            "/spec/metrics/1/pointer",
        ),
    ] {
        if spec.get("topics").is_none() {
            spec["topics"] = json!(["t/{device}"]);
        }
        let refused = parse_stream("s", &spec).unwrap_err();
        assert!(refused.starts_with(fault), "{refused}");
    }
    let changed = parse_stream(
        TELEMETRY,
        &json!({"history": false, "format": "senml-cbor"}),
    )
    .unwrap();
    assert!(!changed.keeps_history && changed.topics == built_in(TELEMETRY).topics);
}

#[test]
fn stored_queries_cannot_use_metrics() {
    let lasting = |text| {
        Query::parse(text)
            .unwrap()
            .check_no_volatile_fields()
            .is_ok()
    };
    assert!(lasting("site:hq AND tags.a:metrics.b"));
    assert!(!lasting("site:hq AND metrics.battery:<20"));
    assert!(!lasting("NOT metrics.battery:[1 TO 2]"));
}

#[test]
fn a_usual_report_costs_few_allocations() {
    let numbers = (0..24).map(|n| format!(r#""reading_{n:02}":{n}.25"#));
    let payload = format!(
        r#"{{"inner":{{"a":1}},{}}}"#,
        numbers.collect::<Vec<_>>().join(",")
    );
    let (stream, matching) = (
        built_in(TELEMETRY),
        message("umbel/devices/sender/telemetry", payload),
    );
    let other = message("umbel/devices/sender/state", "{}");
    let allocations = |message| {
        let decode = || drop(stream.decode_message(message, Author::Unverified));
        allocation_counter::measure(decode).count_total
    };
    assert!(allocations(&matching) <= 5, "{}", allocations(&matching));
    assert_eq!(allocations(&other), 0);
}

fn readings(names: impl IntoIterator<Item = u16>, value: f64) -> Readings {
    let mut readings = Readings::default();
    for name in names {
        readings.push(&format!("m{name}"), value).unwrap();
    }
    readings
}

#[test]
fn the_least_recently_updated_metrics_are_evicted() {
    let (layouts, at) = (&mut Layouts::default(), Timestamp::from_millis);
    let mut latest = LatestValues::new(&readings(0..128, 1.0), at(2), layouts);
    assert_eq!(latest.add(&readings(128..256, 2.0), at(1), layouts), 0);
    assert_eq!(latest.add(&readings([999], 3.0), at(3), layouts), 1);
    assert_eq!(latest.iter().count(), METRICS_MAX);
    assert_eq!(latest.get("m128"), None);
    assert_eq!(
        latest.get("m0"),
        Some(Latest {
            value: 1.0,
            at: at(2)
        })
    );
}

proptest! {
    #[test]
    fn each_metric_has_the_value_with_the_latest_time(
        reports in prop::collection::vec((prop::collection::vec(0..4_u16, 1..4), 0..5_u64), 1..12),
    ) {
        let layouts = &mut Layouts::default();
        let mut latest = LatestValues::new(&Readings::default(), Timestamp::default(), layouts);
        let mut expected = std::collections::BTreeMap::<String, Latest>::new();
        for (value, (names, at)) in (0_u8..).zip(reports) {
            let new = Latest { value: value.into(), at: Timestamp::from_millis(at) };
            let readings = readings(names, new.value);
            latest.add(&readings, new.at, layouts);
            for (name, _) in readings.iter() {
                if expected.get(name).is_none_or(|known| known.at <= new.at) {
                    expected.insert(name.to_owned(), new);
                }
            }
        }
        prop_assert_eq!(latest.iter().count(), expected.len());
        for (name, value) in expected {
            prop_assert_eq!(latest.get(&name), Some(value));
        }
    }

    #[test]
    fn any_payload_produces_reports_or_an_error(
        payload in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..40),
            r#"[\[\]{}:,"nvtb0-9e.\\ -]{0,40}"#.prop_map(String::into_bytes),
        ],
    ) {
        let field = json!([{"name": "v", "type": "float32", "offset": 1}]);
        for spec in [
            json!({"time_pointer": "/t", "event": {"kind_pointer": "/n"}}),
            json!({"format": "number"}),
            json!({"format": "bytes", "metrics": field}),
            json!({"format": "hex", "metrics": field}),
            json!({"format": "senml-json"}),
            json!({"format": "senml-cbor"}),
        ] {
            let decoded = decode(&stream(spec), &payload);
            prop_assert!(decoded.error.is_some() || !decoded.reports.is_empty());
        }
    }
}

#[test]
fn a_number_in_a_declared_state_is_a_text_and_stays_a_metric() {
    let stream = stream(json!({"states": ["fault"]}));
    let decoded = decode(&stream, r#"{"fault":12,"flow":40}"#);
    let report = &decoded.reports[0];
    let fault = ("fault".to_owned(), StateValue::Text("12".into()));
    assert!(report.state_values().eq([&fault]));
    assert_eq!(report.readings.get("fault"), Some(12.0));
}
