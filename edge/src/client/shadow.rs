//! Shadows over MQTT.

use serde_json::{Value, json};

use super::{
    handlers::call,
    shared::{PendingFetch, Shared},
};
use crate::{Result, address::check_name, folder::Object, mqtt::MqttConnection};

fn topic(shared: &Shared, name: Option<&str>, rest: &str) -> String {
    let device = &shared.access.device;
    match name {
        None => format!("$aws/things/{device}/shadow/{rest}"),
        Some(name) => format!("$aws/things/{device}/shadow/name/{name}/{rest}"),
    }
}

fn delta_topic(shared: &Shared, name: Option<&str>) -> String {
    topic(shared, name, "update/delta")
}

pub(super) fn filters(shared: &Shared) -> Vec<String> {
    let mut filters = vec![delta_topic(shared, Some(&shared.settings.shadow))];
    let heard = shared.handlers.deltas.keys();
    filters.extend(heard.map(|name| delta_topic(shared, name.as_deref())));
    for name in [None, Some("+")] {
        filters.extend(["+/accepted", "+/rejected"].map(|rest| topic(shared, name, rest)));
    }
    filters
}

/// Returns the work that a message on this topic triggers.
pub(super) fn due(shared: &Shared, topic: &str) -> Vec<PendingFetch> {
    let is_of = |name| topic == delta_topic(shared, name);
    let is_heard = shared
        .handlers
        .deltas
        .keys()
        .any(|name| is_of(name.as_deref()));
    let configuration = is_of(Some(&shared.settings.shadow)).then_some(PendingFetch::Configuration);
    let all = configuration.into_iter();
    all.chain(is_heard.then_some(PendingFetch::Deltas))
        .collect()
}

/// Passes deltas to the application. Reads the shadow each time, so that a late notification is never treated as current.
pub(super) fn run(shared: &Shared) {
    let handlers = &shared.handlers.deltas;
    let mut told = vec![None; handlers.len()];
    while !handlers.is_empty() && shared.wait_for(&PendingFetch::Deltas) {
        for ((name, handler), told) in handlers.iter().zip(&mut told) {
            let document = match shared.with_retry(|link| get(shared, link, name.as_deref())) {
                None => return,
                Some(Ok(document)) => document.unwrap_or_default(),
                Some(Err(error)) => {
                    tracing::warn!(shadow = name.as_deref(), %error, "cannot read the shadow");
                    continue;
                },
            };
            let connects = shared.state.with(|state| state.connects);
            let now = Some((connects, document.get("version").cloned()));
            if let Some(delta) = document.pointer("/state/delta")
                && *told != now
                && let Err(why) = call(|| handler(delta))
            {
                tracing::error!(shadow = name.as_deref(), "{why}");
            }
            *told = now;
        }
    }
}

pub(super) fn get(
    shared: &Shared,
    link: &MqttConnection,
    name: Option<&str>,
) -> Result<Option<Value>> {
    optional(send_request(shared, link, (name, "get"), json!({})))
}

pub(super) fn update(
    shared: &Shared,
    link: &MqttConnection,
    name: Option<&str>,
    state: Value,
) -> Result<Value> {
    let body = Object::from_iter([("state".to_owned(), state)]);
    send_request(shared, link, (name, "update"), body.into())
}

pub(super) fn send_request(
    shared: &Shared,
    link: &MqttConnection,
    what: (Option<&str>, &str),
    body: Value,
) -> Result<Value> {
    let (topic, body) = request(shared, what, body)?;
    link.request(&topic, &body)
}

/// Builds the topic and body of a request from the shadow name and the operation.
pub(super) fn request(
    shared: &Shared,
    (name, verb): (Option<&str>, &str),
    body: Value,
) -> Result<(String, Value)> {
    if let Some(name) = name {
        check_name("the shadow", name)?;
    }
    Ok((topic(shared, name, verb), with_token(body)))
}

/// Converts "not found" to `None`.
pub(super) fn optional(answer: Result<Value>) -> Result<Option<Value>> {
    match answer {
        Err(error) if error.status() == Some(404) => Ok(None),
        answer => answer.map(Some),
    }
}

/// Adds a client token, which matches the response to the request.
pub(super) fn with_token(mut body: Value) -> Value {
    if let Some(members) = body.as_object_mut() {
        let token = format!("{:016x}", rand::random::<u64>());
        members.insert("clientToken".to_owned(), token.into());
    }
    body
}
