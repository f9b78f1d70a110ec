//! Fuzzes SQL rules. The input is a statement, with the payload on the last line.

use std::net::IpAddr;

use umbel_core::{
    json,
    message::{Message, Qos},
    rules::{Environment, Input, Rule},
    time::Timestamp,
};

struct Fixed;

impl Environment for Fixed {
    fn random(&self) -> u128 {
        0
    }

    fn connection(&self, _: &Message) -> Option<(String, IpAddr)> {
        None
    }
}

/// Invariants: parsing and evaluation never panic, a second evaluation has the same result, and so has
/// an evaluation that skips the fields that the rule does not read.
pub fn run(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let (sql, payload) = text.rsplit_once('\n').unwrap_or((&text, "{}"));
    let mut spec = r#"{"sql":"#.to_owned();
    json::write_string(&mut spec, sql);
    let Some(rule) = json::members(&(spec + "}"))
        .ok()
        .and_then(|spec| Rule::from_spec(&spec).ok())
    else {
        return false;
    };
    let message = Message::from_cluster(
        "a/b".to_owned(),
        payload.to_owned().into(),
        Qos::AtMostOnce,
        Timestamp::default(),
    );
    let input = Input::new(&message, &Fixed);
    let first = rule.evaluate(&input);
    assert_eq!(first, rule.evaluate(&input));
    let partial = Input::new(&message, &Fixed).only_for(std::iter::once(&rule));
    assert_eq!(first, rule.evaluate(&partial));
    true
}
