use std::{iter::once, net::IpAddr};

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Environment, Input, Rule};
use crate::{
    json::members,
    message::{Message, Qos},
    time::Timestamp,
};

const PAYLOAD: &str = r#"{"id":"f7","level":7.0,"value":3,"sim":89490200001234567890,"at":{"x":1},"n":null,"rows":[{"k":"a","v":1},{"k":"b","v":2}]}"#;

struct Fixed;

impl Environment for Fixed {
    fn random(&self) -> u128 {
        0
    }

    fn connection(&self, _: &Message) -> Option<(String, IpAddr)> {
        None
    }
}

fn rule(spec: &Value) -> Result<Rule, String> {
    Rule::from_spec(&members(&spec.to_string()).unwrap()).map_err(|error| error.detail)
}

fn message(payload: &str) -> Message {
    Message::from_cluster(
        "$aws/rules/r/plant/f7".to_owned(),
        payload.to_owned().into(),
        Qos::AtMostOnce,
        Timestamp::from_millis(1_800_000_000_123),
    )
}

fn run(sql: &str, payload: &str) -> Result<Option<String>, String> {
    let (rule, message) = (rule(&json!({"sql": sql}))?, message(payload));
    let input = || Input::new(&message, &Fixed);
    let result = rule.evaluate(&input());
    assert_eq!(
        rule.evaluate(&input().only_for(once(&rule))),
        result,
        "{sql}"
    );
    Ok(result?.map(|bytes| String::from_utf8(bytes.into()).unwrap()))
}

#[test]
fn expressions_follow_the_conversions_of_aws() {
    let cases = r#"
        0.1 + 0.2 => 0.3
        level => 7
        [7 / 2, level / 2, '7' / 2, 1 / 0, 2 + 3 * 4 - -1, 7 % 4] => [3,3.5,3.5,15,3]
        2.0 / 3 => 0.6666666666666666666666666666666667
        [sim + 1, sim < 89490200001234567891] => [89490200001234567891,true]
        [id + 1, '10' > 9, '7' = 7, id > 1, missing = 1, n = NULL] => ["f71",true,false,true]
        [missing OR true, missing AND true, NOT 'False', isUndefined(n), isNull(n)] => [true,true,false,true]
        [{'a': 1, 'b': 2} = {'b': 2.0, 'a': 1}, 3 IN [1, value], id NOT IN ['f7']] => [true,true,false]
        CASE id WHEN 'x' THEN 1 WHEN "f7" THEN 2 ELSE 3 END => 2
        [CASE missing WHEN 1 THEN 1 ELSE 3 END] => []
        (SELECT VALUE k FROM rows WHERE v > 1) => ["b"]
        get((SELECT v AS w FROM rows), 1).w => 2
        [topic(), topic(2), topic(0), clientid(), timestamp()] => ["plant/f7","f7","n/a",1800000000123]
        [cast('2.9' AS int), cast(0 AS bool), cast(at AS string), round(-2.5), trunc(1.239, 2)] => [2,false,"{\"x\":1}",-3,1.23]
        [substring('größe', 2, 4), indexof('größe', 'e'), regexp_replace(id, '(\d)', '$1x')] => ["öß",4,"f7x"]
        decode(encode(*, 'base64'), 'base64').at => {"x":1}
        transform('enrichArray', at, rows) => [{"k":"a","v":1,"x":1},{"k":"b","v":2,"x":1}]
        parse_time("EEE d MMM yy'T'HH:mm:ss.SSS ZZ z", timestamp(), 'Europe/Berlin') => "Fri 15 Jan 27T09:00:00.123 +01:00 CET"
        time_to_epoch('15.01.2027 09:00 Europe/Berlin', 'dd.MM.yyyy HH:mm VV') => 1800000000000
        md5('') => "d41d8cd98f00b204e9800998ecf8427e""#;
    for (expression, expected) in cases.lines().filter_map(|line| line.split_once(" => ")) {
        assert_eq!(
            run(&format!("SELECT VALUE {expression}"), PAYLOAD),
            Ok(Some(expected.to_owned())),
            "{expression}"
        );
    }
}

#[test]
fn a_statement_filters_and_reshapes() {
    for (sql, payload, expected) in [
        (
            "select value, at.x, id as a.b, n as a.c, missing from 'a/#'",
            PAYLOAD,
            Some(r#"{"value":3,"x":1,"a":{"b":"f7","c":null}}"#),
        ),
        ("SELECT at.*, 2 AS y", PAYLOAD, Some(r#"{"x":1,"y":2}"#)),
        (
            "SELECT *, 2 AS a",
            r#"{"a":1,"b":1}"#,
            Some(r#"{"b":1,"a":2}"#),
        ),
        ("SELECT level AS l FROM 'a' WHERE l > 1", PAYLOAD, None),
        ("SELECT * FROM a/+", "not JSON", Some("not JSON")),
    ] {
        assert_eq!(run(sql, payload).unwrap().as_deref(), expected, "{sql}");
    }
}

#[test]
fn errors_name_the_column() {
    for (sql, error) in [
        (
            "SELECT a, FROM 'a'",
            "column 11: expected an expression, found `FROM`",
        ),
        ("SELECT *\r\nFROM 'a/#/b'", "line 2, column 6: "),
        (
            "SELECT 'ä', topik()",
            "column 13: unknown function topik(); did you mean topic()?",
        ),
        (
            "SELECT aws_lambda('f', *)",
            "column 8: aws_lambda() is not supported",
        ),
        ("SELECT * FROM ‘a’", "column 15: expected a topic filter"),
        (
            &format!("SELECT {}", "(".repeat(5000)),
            "column 40: expressions can be nested",
        ),
    ] {
        let found = run(sql, "").unwrap_err();
        assert!(found.starts_with(error), "{found}");
    }
}

#[test]
fn work_and_output_are_bounded() {
    let payload = json!({"a": "x".repeat(100_000)}).to_string();
    assert!(
        run("SELECT replace(a, 'x', a) AS b", &payload)
            .unwrap_err()
            .contains("8 MiB")
    );
    assert!(
        run("SELECT [a, a, a] AS b", &payload)
            .unwrap_err()
            .contains("256 KiB")
    );
    assert_eq!(
        run("SELECT a + 1 AS b", r#"{"a":1e999999999}"#)
            .unwrap()
            .unwrap(),
        "{}"
    );
    assert_eq!(
        run(&format!("SELECT VALUE 0{}", "+1".repeat(5000)), "")
            .unwrap()
            .unwrap(),
        "5000"
    );
}

#[test]
fn only_the_author_can_choose_a_reserved_topic() {
    let topic = |template: &str| {
        let (rule, message) = (
            rule(
                &json!({"sql": "SELECT *", "actions": [{"type": "republish", "topic": template}]}),
            )?,
            message(r#"{"to":"$aws/things/a/shadow/update"}"#),
        );
        rule.actions[0].topic(&Input::new(&message, &Fixed).only_for(once(&rule)))
    };
    assert_eq!(
        topic("$$aws/things/${topic(2)}/shadow/update").unwrap(),
        "$aws/things/f7/shadow/update"
    );
    for template in ["${to}", "a/${missing}", "a/+", "$$aws/events/a"] {
        assert!(topic(template).is_err(), "{template}");
    }
}

fn expressions() -> impl Strategy<Value = String> {
    let leaf = r"\*|id|level|sim|at|rows|n|missing|true|-?[0-9]{1,40}(\.[0-9]{1,40})?(e-?[0-9]{1,3})?|'[a-zA-Zä$( .*+0-9-]{0,8}'";
    leaf.prop_recursive(4, 24, 3, |inner| {
        prop_oneof![
            (inner.clone(), "[-+*/%<=]|AND|IN", inner.clone())
                .prop_map(|(left, operator, right)| format!("({left} {operator} {right})")),
            (
                prop::sample::select(super::functions::FUNCTIONS),
                prop::collection::vec(inner.clone(), 3)
            )
                .prop_map(|((name, _, max, _), arguments)| format!(
                    "{name}({})",
                    arguments[..max.min(3)].join(",")
                )),
            (inner.clone(), inner)
                .prop_map(|(item, source)| format!("(SELECT [{item}] AS a.b FROM {source})")),
        ]
    })
}

proptest! {
    #[test]
    fn any_statement_is_rejected_or_produces_json(expression in expressions(), cut in 0..200_usize, noise in r#"[\[\](){}'"\\,.* ä]{0,3}"#) {
        let mut sql = format!("SELECT {expression} AS a FROM 'a'");
        sql.insert_str(sql.floor_char_boundary(cut), if cut < sql.len() { &noise } else { "" });
        if let Ok(Some(result)) = run(&sql, PAYLOAD) {
            prop_assert!(serde_json::from_str::<serde::de::IgnoredAny>(&result).is_ok(), "{sql}: {result}");
        }
    }
}
