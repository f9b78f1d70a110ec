//! Tests with the nonstandard payloads that real firmware sends.

use serde_json::json;

use super::tests::{decode, stream, summarize, telemetry};

const NOT_FINITE: &str = "! metric `t` is ignored: the value is not a finite number";

#[test]
fn a_non_finite_value_does_not_affect_other_values() {
    for literal in [
        "NaN",
        "-nan",
        "inf",
        "-Infinity",
        "ovf",
        "-1.#IND",
        " nan ",
        "\"nan\"",
    ] {
        let payload = format!(r#"{{"s":"a\", NaN, b","t":{literal},"rssi":-70}}"#);
        let expected = format!("d 0 rssi=-70; {NOT_FINITE}");
        assert_eq!(summarize(&telemetry(payload)), expected, "{literal}");
    }
    let batch = r#"[{"a":1},{"a":2,"t":NaN},{"a":3}]"#;
    let expected = format!("d 0 a=1; d 0 a=2; d 0 a=3; {NOT_FINITE}");
    assert_eq!(summarize(&telemetry(batch)), expected);
    let senml = stream(json!({"format": "senml-json"}));
    let pack = r#"[{"n":"t","v":NaN},{"n":"a","v":"1.5"}]"#;
    assert_eq!(
        summarize(&decode(&senml, pack)),
        format!("d 0 a=1.5; {NOT_FINITE}")
    );
}

#[test]
fn a_latin_1_byte_does_not_spoil_the_utf_8_around_it() {
    let payload = b"{\"unit\":\"\xb0C\",\"co\xc2\xb2\":4,\"\xb5g\":7}";
    assert_eq!(summarize(&telemetry(payload)), "d 0 co²=4 µg=7");
}

#[test]
fn quoted_numbers_are_metrics_and_identifiers_are_not() {
    let payload = r#"{"a":"21.5","b":" -7","c":"1.5e3","pin":"007","hex":"12E4","ip":"10.0.0.1",
        "iccid":"8949020000123456789","tel":"+4930123","none":"","on":"on"}"#;
    assert_eq!(summarize(&telemetry(payload)), "d 0 a=21.5 b=-7 c=1500");
}

#[test]
fn quoted_numbers_may_have_a_plus_sign_and_padding() {
    let payload = r#"{"a":"+21.5","b":"05.5","c":"-.5","d":"+7","e":"0","f":"+-1.5","g":"1."}"#;
    assert_eq!(
        summarize(&telemetry(payload)),
        "d 0 a=21.5 b=5.5 c=-0.5 d=7 e=0"
    );
}

#[test]
fn a_quoted_number_with_a_comma_is_counted_as_a_failure() {
    let payload = r#"{"t":"21,5","rssi":-70}"#;
    let expected = format!("d 0 rssi=-70; {NOT_FINITE}");
    assert_eq!(summarize(&telemetry(payload)), expected);
}

#[test]
fn ts_and_values_make_a_report_of_that_time() {
    let batch = r#"[{"ts":1796457540000,"values":{"a":1}},{"values":{"a":"2"},"ts":1796457570}]"#;
    assert_eq!(summarize(&telemetry(batch)), "d -60 a=1; d -30 a=2");
    let other = r#"{"ts":5,"values":{"a":1},"b":2}"#;
    assert_eq!(summarize(&telemetry(other)), "d 0 ts=5 values.a=1 b=2");
    let with_pointer = stream(json!({"time_pointer": "/ts"}));
    let single = r#"{"ts":1796457540,"values":{"a":1}}"#;
    assert_eq!(
        summarize(&decode(&with_pointer, single)),
        "d -60 values.a=1"
    );
}

#[test]
fn a_time_without_an_offset_is_in_the_zone_of_the_stream() {
    let local = stream(json!({"time_pointer": "/t", "time_zone": "America/New_York"}));
    for time in ["2026-12-05 02:59:00", "2026-12-05T07:59:00Z", "1796457540"] {
        let payload = json!({"t": time, "a": 1}).to_string();
        assert_eq!(summarize(&decode(&local, payload)), "d -60 a=1", "{time}");
    }
}

#[test]
fn senml_keeps_other_units_and_base_sums() {
    let senml = stream(json!({"format": "senml-json"}));
    let with_position =
        r#"[{"bn":"x","bu":"%RH","v":41},{"u":"lon","v":13.4},{"u":"lat","v":52.5}]"#;
    assert_eq!(
        summarize(&decode(&senml, with_position)),
        "d 0 x=41 x.lon=13.4 x.lat=52.5"
    );
    let sums = r#"[{"bn":"p","bs":5000,"t":-60,"v":230},{"v":231,"s":4}]"#;
    let expected = "d -60 p=230 p.sum=5000; d 0 p=231 p.sum=5004";
    assert_eq!(summarize(&decode(&senml, sums)), expected);
}

#[test]
fn an_invalid_json_value_is_counted_and_does_not_affect_other_values() {
    for (value, readings) in [
        ("None", ""),
        ("undefined", ""),
        ("True", ""),
        ("", ""),
        ("ERR", ""),
        ("0x1F", ""),
        ("\"two\nlines\0\"", ""),
        (r#""C:\dir \ud83d \ud83d\ude00 \"""#, ""),
        ("+5", "t=5 "),
        ("07", "t=7 "),
        ("-.5", "t=-0.5 "),
        ("[1, None, 3, ]", "t.0=1 t.2=3 "),
    ] {
        let summary = summarize(&telemetry(format!(r#"{{"t":{value},"rssi":-70}}"#)));
        let expected = format!("d 0 {readings}rssi=-70; ! the payload has invalid JSON");
        assert!(summary.starts_with(&expected), "{value}: {summary}");
    }
}

#[test]
fn a_payload_with_an_unclear_structure_is_not_guessed() {
    for payload in [r#"{"t":21,5,"a":1}"#, r#"{"a":1,"t":"x"#, "[INFO]"] {
        let summary = summarize(&telemetry(payload));
        assert!(
            summary.starts_with("! the payload is not JSON"),
            "{payload}: {summary}"
        );
    }
}
