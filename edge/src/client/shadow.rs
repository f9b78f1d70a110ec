//! Shadows over MQTT.

use serde_json::{Value, json};

use super::{
    handlers::call,
    shared::{PendingFetch, Shared},
};
use crate::{Result, address::check_name, folder::Object, mqtt::MqttConnection};

fn topic(shared: &Shared, name: Option<&str>, suffix: &str) -> String {
    let device = &shared.access.device;
    match name {
        None => format!("$aws/things/{device}/shadow/{suffix}"),
        Some(name) => format!("$aws/things/{device}/shadow/name/{name}/{suffix}"),
    }
}

fn delta_topic(shared: &Shared, name: Option<&str>) -> String {
    topic(shared, name, "update/delta")
}

pub(super) fn filters(shared: &Shared) -> Vec<String> {
    let mut filters = vec![delta_topic(shared, Some(&shared.settings.config_shadow))];
    let watched_shadows = shared.handlers.deltas.keys();
    filters.extend(watched_shadows.map(|name| delta_topic(shared, name.as_deref())));
    for name in [None, Some("+")] {
        filters.extend(["+/accepted", "+/rejected"].map(|suffix| topic(shared, name, suffix)));
    }
    filters
}

/// Returns the work that a message on this topic triggers.
pub(super) fn fetches_for_topic(shared: &Shared, topic: &str) -> Vec<PendingFetch> {
    let is_delta_of = |name| topic == delta_topic(shared, name);
    let has_handler = shared
        .handlers
        .deltas
        .keys()
        .any(|name| is_delta_of(name.as_deref()));
    let configuration =
        is_delta_of(Some(&shared.settings.config_shadow)).then_some(PendingFetch::Configuration);
    let fetches = configuration.into_iter();
    fetches
        .chain(has_handler.then_some(PendingFetch::Deltas))
        .collect()
}

/// Passes deltas to the application. Reads the shadow each time, so that a late notification is never treated as current.
pub(super) fn run(shared: &Shared) {
    let handlers = &shared.handlers.deltas;
    let mut last_delivered = vec![None; handlers.len()];
    while !handlers.is_empty() && shared.wait_for_fetch(&PendingFetch::Deltas) {
        for ((name, handler), last_delivered) in handlers.iter().zip(&mut last_delivered) {
            let document =
                match shared.with_retry(|connection| get(shared, connection, name.as_deref())) {
                    None => return,
                    Some(Ok(document)) => document.unwrap_or_default(),
                    Some(Err(error)) => {
                        tracing::warn!(shadow = name.as_deref(), %error, "cannot read the shadow");
                        continue;
                    },
                };

            let connects = shared.state.with(|state| state.connects);
            let current_revision = Some((connects, document.get("version").cloned()));
            if let Some(delta) = document.pointer("/state/delta")
                && *last_delivered != current_revision
                && let Err(error) = call(|| handler(delta))
            {
                tracing::error!(shadow = name.as_deref(), "{error}");
            }
            *last_delivered = current_revision;
        }
    }
}

pub(super) fn get(
    shared: &Shared,
    connection: &MqttConnection,
    name: Option<&str>,
) -> Result<Option<Value>> {
    none_if_not_found(send_request(shared, connection, name, "get", json!({})))
}

pub(super) fn update(
    shared: &Shared,
    connection: &MqttConnection,
    name: Option<&str>,
    state: Value,
) -> Result<Value> {
    let body = Object::from_iter([("state".to_owned(), state)]);
    send_request(shared, connection, name, "update", body.into())
}

pub(super) fn send_request(
    shared: &Shared,
    connection: &MqttConnection,
    name: Option<&str>,
    verb: &str,
    body: Value,
) -> Result<Value> {
    let (topic, body) = request(shared, name, verb, body)?;
    connection.request(&topic, &body)
}

/// Builds the topic and body of a request from the shadow name and the operation.
pub(super) fn request(
    shared: &Shared,
    name: Option<&str>,
    verb: &str,
    body: Value,
) -> Result<(String, Value)> {
    if let Some(name) = name {
        check_name("the shadow", name)?;
    }
    Ok((topic(shared, name, verb), with_client_token(body)))
}

/// Converts "not found" to `None`.
pub(super) fn none_if_not_found(response: Result<Value>) -> Result<Option<Value>> {
    match response {
        Err(error) if error.status() == Some(404) => Ok(None),
        response => response.map(Some),
    }
}

/// Adds a client token, which matches the response to the request.
pub(super) fn with_client_token(mut body: Value) -> Value {
    if let Some(fields) = body.as_object_mut() {
        let token = format!("{:016x}", rand::random::<u64>());
        fields.insert("clientToken".to_owned(), token.into());
    }
    body
}
