//! JSON payload for webhooks and MQTT topics. The field names are public interface.

use serde_json::{Map, Value, json};
use umbel_core::{
    alerts::{Alert, Event, Notification},
    time::Timestamp,
};

use crate::text::links;

pub(crate) fn json(notification: &Notification, console_url: Option<&str>) -> String {
    let delivery = &notification.delivery;
    let alerts = notification.alerts.iter();
    let alerts = alerts.map(|(event, alert)| alert_to_json(*event, alert, console_url));
    let body = json!({
        "version": 1,
        "id": notification.idempotency_key(),
        "channel": delivery.channel,
        "test": delivery.events.is_empty(),
        "title": delivery.title,
        "at": delivery.created_at.rfc3339(),
        "alerts": alerts.collect::<Vec<_>>(),
    });
    body.to_string()
}

/// Serializes an alert with the field names of the API.
fn alert_to_json(event: Event, alert: &Alert, console_url: Option<&str>) -> Value {
    let evidence = &alert.evidence;
    let links = links(alert, console_url).into_iter();
    let links: Map<_, _> = links
        .map(|(label, url)| (label.to_lowercase(), url.into()))
        .collect();

    let mut object = json!({
        "event": event.as_str(),
        "id": alert.id,
        "rule": alert.rule,
        "severity": alert.severity.as_str(),
        "state": alert.state().as_str(),
        "by": alert.group_by,
        "group": alert.group_by.as_ref().map(|_| &alert.group),
        "summary": evidence.summary,
        "description": alert.description,
        "count": evidence.count,
        "population": evidence.population,
        "cause": evidence.cause.as_ref().map(|(cause, _)| cause.as_str()),
        "cause_detail": evidence.cause.as_ref().map(|(_, detail)| detail),
        "examples": evidence.examples,
        "query": evidence.query,
        "since": alert.since.rfc3339(),
        "fired_at": alert.fired_at.map(Timestamp::rfc3339),
        "resolved_at": alert.resolved_at.map(Timestamp::rfc3339),
        "links": links,
    });

    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}
