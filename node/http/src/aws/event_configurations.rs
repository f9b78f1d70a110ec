//! Enables optional events, through the catalog setting `events`.

use std::collections::BTreeMap;

use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use umbel_core::catalog::{ChangeError, EVENTS_SETTING, EventType, Verb};
use umbel_services::catalog::Refused;

use super::{
    AwsError,
    call::Call,
    catalog::{SETTINGS, parse_name, read},
    routes::{Route, routes},
    wire::{json_response, parse_body},
};

/// AWS event types for which Umbel publishes no events. Scripts that configure all types include
/// them.
const WITHOUT_EVENTS: [&str; 3] = ["POLICY", "CERTIFICATE", "CA_CERTIFICATE"];

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/event-configurations" => describe, Scoped(Catalog(Kind::Setting), Read);
        PATCH "/event-configurations" => update,
            Scoped(Catalog(Kind::Setting), Write), ("setting", "change");
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct UpdateEventConfigurationsRequest {
    event_configurations: BTreeMap<String, Switch>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Switch {
    enabled: bool,
}

/// `DescribeEventConfigurations`.
async fn describe(call: Call) -> Result<Response, AwsError> {
    let is_enabled = |event_type| read(&call, |catalog| catalog.publishes(event_type));
    let supported = EventType::ALL
        .map(|event_type| (event_type.as_str().to_uppercase(), is_enabled(event_type)));
    let configurations = supported
        .into_iter()
        .chain(WITHOUT_EVENTS.map(|event_type| (event_type.to_owned(), false)));
    let configurations: Map<_, _> = configurations
        .map(|(event_type, is_enabled)| (event_type, json!({ "Enabled": is_enabled })))
        .collect();

    let setting = SETTINGS.require(&call, EVENTS_SETTING).ok();
    let created_at = setting
        .as_ref()
        .map(|(name, resource)| SETTINGS.created_at(&call, name, resource).seconds());
    Ok(json_response(json!({
        "eventConfigurations": configurations,
        "creationDate": created_at,
        "lastModifiedDate": setting.map(|(_, one)| one.changed_at.seconds()),
    })))
}

/// `UpdateEventConfigurations`. Types that are not named stay as they are.
async fn update(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let switches = parse_body::<UpdateEventConfigurationsRequest>(&body)?
        .event_configurations
        .into_iter();
    let switches =
        switches.filter(|(event_type, _)| !WITHOUT_EVENTS.contains(&event_type.as_str()));
    let patch = switches.map(|(event_type, switch)| (event_type.to_lowercase(), switch.enabled));
    let name = parse_name(EVENTS_SETTING)?;
    let patch = patch.collect::<Value>().to_string();

    let change = |verb| SETTINGS.try_change(&call, &name, verb, None);
    let mut result = change(Verb::Create(patch.clone())).await;
    if matches!(result, Err(Refused::Rejected(ChangeError::Exists(..)))) {
        result = change(Verb::Merge(patch)).await;
    }
    result.map_err(|error| SETTINGS.map_error(&call, error))?;

    // The audit log takes the name from this header.
    let location = [(header::LOCATION, format!("/api/v1/settings/{name}"))];
    Ok((location, json_response(json!({}))).into_response())
}
