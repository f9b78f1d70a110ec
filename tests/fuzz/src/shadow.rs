//! Fuzzes a shadow with a sequence of requests, one per line.

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::Value;
use umbel_core::{
    ids::{ClientId, DeviceId},
    json::{self, JsonLimits},
    shadow::{Limits, Origin, Outcome, Reply, Request, Shadow, ShadowKind, Verb, handle},
    time::Timestamp,
    topic,
};

/// Limits the run time of one input.
const REQUESTS_MAX: usize = 4;

/// A line `g…` is a get, `d…` a delete, and any other line an update body. Invariants: only an
/// accepted update or delete changes the version, by one; the stored form survives a round trip;
/// responses are JSON on valid topics.
pub fn run(data: &[u8]) -> bool {
    let device = DeviceId::parse("d").expect("a device id");
    let limits = Limits::default();
    let mut current = Shadow::default();
    let mut accepted = false;
    let lines: Vec<_> = data
        .split(|byte| *byte == b'\n')
        .take(REQUESTS_MAX)
        .collect();
    for (index, line) in lines.iter().enumerate() {
        let request = request(line);
        let now = Timestamp::from_millis(1_000_000 * (1 + index as u64));
        let outcome = handle(&device, &current, &request, now, &limits);
        check_step(&current, &outcome, request.verb, &limits);
        accepted |= matches!(outcome.reply, Reply::Accepted(_)) && request.verb == Verb::Update;
        // Checking the last request is enough, because every prefix is also a possible input.
        if index + 1 == lines.len() {
            agrees_with_serde(line);
            check_outputs(&outcome);
        }
        current = outcome.next.unwrap_or(current);
    }
    accepted
}

fn request(line: &[u8]) -> Request {
    let (verb, payload) = match line.split_first() {
        Some((b'g', rest)) => (Verb::Get, rest),
        Some((b'd', rest)) => (Verb::Delete, rest),
        _ => (Verb::Update, line),
    };
    let client = ClientId::parse("d").expect("a client id");
    Request {
        shadow: ShadowKind::Classic,
        verb,
        payload: Bytes::copy_from_slice(payload),
        origin: Origin::Mqtt { client },
    }
}

/// Checks that `serde_json` gives the same value for any input that our stricter parser accepts.
fn agrees_with_serde(line: &[u8]) {
    if let Ok(value) = json::parse(line, &JsonLimits::default()) {
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        let other = serde_json::from_slice(line).expect("our parser accepted the input");
        assert!(is_similar(&value, &other), "{value} differs from {other}");
    }
}

/// Allows for the last bits of a float, which `serde_json` can get wrong.
fn is_similar(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) if left.is_f64() && right.is_f64() => {
            let floats = left.as_f64().zip(right.as_f64());
            floats.is_some_and(|(left, right)| left.to_bits().abs_diff(right.to_bits()) <= 4)
        },
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| is_similar(a, b))
        },
        (Value::Object(left), Value::Object(right)) => {
            left.keys().eq(right.keys())
                && left
                    .values()
                    .zip(right.values())
                    .all(|(a, b)| is_similar(a, b))
        },
        _ => left == right,
    }
}

fn check_step(current: &Shadow, outcome: &Outcome, verb: Verb, limits: &Limits) {
    match (&outcome.reply, &outcome.next) {
        (Reply::Accepted(_), Some(next)) => {
            assert_ne!(verb, Verb::Get);
            assert_eq!(next.version(), current.version() + 1);
            assert_eq!(next.exists(), verb == Verb::Update);
            let bytes = next
                .document()
                .map_or(0, umbel_core::shadow::Document::bytes);
            assert!(bytes <= limits.document_bytes, "{bytes} bytes");
        },
        (Reply::Accepted(_), None) => assert_eq!(verb, Verb::Get),
        (Reply::Rejected(_), next) => assert_eq!(*next, None),
    }
}

/// Checks the stored form, the response and the published messages.
fn check_outputs(outcome: &Outcome) {
    if let Some(next) = &outcome.next {
        assert_eq!(Shadow::from_stored(&next.to_stored()).as_ref(), Ok(next));
    }
    let body = match &outcome.reply {
        Reply::Accepted(body) => body,
        Reply::Rejected(rejection) => &rejection.body,
    };
    let messages = outcome.messages.iter();
    for body in messages
        .clone()
        .map(|message| &message.payload)
        .chain([body])
    {
        // A shadow keeps numbers that a `Value` cannot hold.
        let text = str::from_utf8(body).expect("the response is UTF-8");
        serde_json::from_str::<IgnoredAny>(text).expect("the response is JSON");
    }
    for message in messages {
        let checked = topic::check_name(&message.topic, &topic::Limits::default());
        assert_eq!(checked, Ok(()), "{}", message.topic);
    }
}
