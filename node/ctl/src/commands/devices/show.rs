//! Devices as tables.

use serde_json::Value;
use umbel_core::certificates::UNKNOWN_EXPIRY;

use crate::{
    clock,
    commands::{
        certificates::is_expired,
        show::{Style, cell, entries, items, text},
        streams,
        table::{Cell, Color, columns, pairs},
    },
};

pub(super) fn devices(body: &Value, style: Style) -> String {
    let headers = [
        "ID",
        "STATE",
        "SINCE",
        "REASON",
        "TYPE",
        "SITE",
        "REGION",
        "LAST SEEN",
    ];

    let rows = items(body, "items").map(|device| {
        vec![
            cell(device, "id"),
            presence_cell(device),
            cell(device, "since"),
            cell(device, "reason"),
            cell(device, "type"),
            cell(device, "site"),
            cell(device, "region"),
            cell(device, "last_seen"),
        ]
    });
    columns(&headers, rows.collect(), style.is_colored)
}

pub(super) fn device(device: &Value, style: Style) -> String {
    let mut rows = vec![
        ("id", cell(device, "id")),
        ("state", presence_cell(device)),
        ("since", cell(device, "since")),
        ("reason", cell(device, "reason")),
        ("evidence", evidence(device)),
        ("last seen", cell(device, "last_seen")),
        ("last error", cell(&device["last_error"], "message")),
        ("type", cell(device, "type")),
        ("site", cell(device, "site")),
        ("region", cell(device, "region")),
        ("groups", names(&device["groups"])),
        ("tags", entries(&device["tags"])),
        ("attributes", entries(&device["attributes"])),
        ("revision", cell(device, "revision")),
        ("configuration", cell(device, "configuration")),
        ("epoch", cell(device, "epoch")),
        ("known since", cell(device, "created_at")),
    ];

    let location = &device["location"];
    let blocked_until = device["blocked_until"].as_str();
    rows.extend(blocked_until.map(|until| ("blocked until", block_end(until))));

    let inventory = [
        ("owner", &device["owner"]),
        ("relay", &device["relay"]),
        ("maintenance", &device["maintenance"]),
        ("zone", &location["zone"]),
        ("floor", &location["floor"]),
        ("place", &location["description"]),
        ("position", &location["gps"]),
        ("firmware", &device["firmware_version"]),
        ("capabilities", &device["capabilities"]),
        ("models", &device["cv_model_versions"]),
        ("network", &device["network"]),
    ];
    rows.extend(
        inventory
            .into_iter()
            .filter_map(|(name, value)| match value {
                Value::Null | Value::Bool(false) => None,
                Value::Array(_) => Some((name, names(value))),
                Value::Object(_) => Some((name, entries(value))),
                Value::Bool(true) | Value::Number(_) | Value::String(_) => {
                    Some((name, Cell::new(&text(value))))
                },
            }),
    );

    let session = &device["session"];
    if session.is_object() {
        rows.extend([
            ("session since", cell(session, "connected_at")),
            ("protocol", cell(session, "protocol")),
            ("keep alive", cell(session, "keep_alive_seconds")),
            ("session expiry", cell(session, "expiry_seconds")),
            ("address", cell(session, "ip")),
            ("listener", cell(session, "listener")),
            ("principal", cell(session, "principal")),
        ]);
    }

    if let Some(fields) = device.get("unavailable") {
        rows.push(("lookup failed", names(fields).colored(Color::Warning)));
    }
    pairs(rows, style.is_colored)
        + &streams::latest_values(&device["metrics"], style)
        + &streams::latest_states(&device["states"], style)
}

/// Shows who holds the device's ID.
pub(super) fn binding(binding: &Value, style: Style) -> String {
    let mut rows = vec![
        ("enrollment", cell(binding, "state")),
        ("held since", cell(binding, "since")),
        ("holder's keys", names(&binding["keys"])),
        ("holder's certificate", cell(binding, "certificate_id")),
    ];
    if items(binding, "successors").next().is_some() {
        rows.push(("awaiting first use", names(&binding["successors"])));
    }
    if binding.get("moved_to").is_some() {
        rows.push(("moved to", cell(binding, "moved_to")));
    }
    format!("\n{}", pairs(rows, style.is_colored))
}

/// Lists the expired certificates of a device, unless it has used a valid one since.
pub(super) fn expired_certificates(page: &Value, style: Style) -> String {
    let parse_time =
        |certificate: &Value, field: &str| certificate[field].as_str().and_then(clock::parse);
    let valid_certificates = items(page, "items")
        .filter(|certificate| certificate["status"] == "active" && !is_expired(certificate));
    let last_valid_use = valid_certificates
        .filter_map(|certificate| parse_time(certificate, "last_used"))
        .max();

    let rows: Vec<_> = items(page, "items")
        .filter(|certificate| {
            is_expired(certificate) && parse_time(certificate, "last_used") >= last_valid_use
        })
        .map(|certificate| {
            vec![
                cell(certificate, "id").colored(Color::Bad),
                cell(certificate, "not_after"),
            ]
        })
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    let table = columns(&["CERTIFICATE", "EXPIRED"], rows, style.is_colored);
    format!("\n{table}The device cannot connect with an expired certificate. Install a new one.\n")
}

fn evidence(device: &Value) -> Cell {
    Cell::new(match device["evidence"].as_str().unwrap_or_default() {
        "farewell" => "disconnect or offline message",
        "silence" => "timeout",
        "gateway_gone" => "loss of the gateway node",
        "owner_restarted" => "restart of the shard owner",
        other => other,
    })
}

fn presence_cell(device: &Value) -> Cell {
    let state = text(&device["state"]);
    let color = match state.as_str() {
        "online" => Color::Good,
        "stale" => Color::Warning,
        "offline" => Color::Bad,
        _ => Color::Faint,
    };
    if device["flapping"].as_bool().unwrap_or_default() {
        return Cell::new(&format!("{state} (flapping)")).colored(Color::Warning);
    }
    Cell::new(&state).colored(color)
}

fn names(value: &Value) -> Cell {
    let names = value.as_array().into_iter().flatten().map(text);
    Cell::new(&names.collect::<Vec<_>>().join(", "))
}

fn block_end(until: &str) -> Cell {
    if clock::parse(until) == Some(UNKNOWN_EXPIRY) {
        Cell::new("it is unblocked")
    } else {
        Cell::new(&clock::with_age(until, clock::now()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn device_shows_failed_lookups() {
        let output = device(&json!({"unavailable": ["metrics"]}), Style::default());
        let row = output.lines().find(|row| row.contains("lookup failed"));
        assert!(row.is_some_and(|row| row.contains("metrics")), "{output}");
        assert!(!device(&json!({}), Style::default()).contains("lookup failed"));
    }

    #[test]
    fn an_expired_certificate_is_named_until_its_successor_is_used() {
        let old = json!({"id": "ab12", "status": "active", "not_after": "2020-01-01T00:00:00Z"});
        let new = json!({"status": "active", "last_used": "2020-02-01T00:00:00Z"});
        let show = |page: Value| expired_certificates(&page, Style::default());
        assert!(show(json!({"items": [old]})).contains("ab12"));
        assert_eq!(show(json!({"items": [old, new]})), "");
    }

    #[test]
    fn only_a_temporary_block_shows_a_date() {
        let show = |until: &str| device(&json!({"blocked_until": until}), Style::default());
        assert!(show("2030-01-01T00:00:00Z").contains("2030-01-01"));
        assert!(show(&UNKNOWN_EXPIRY.rfc3339()).contains("it is unblocked"));
    }

    #[test]
    fn device_shows_its_owner_if_it_has_one() {
        let output = device(&json!({"owner": "anna"}), Style::default());
        assert!(
            output
                .lines()
                .any(|row| row.starts_with("owner") && row.ends_with("anna")),
            "{output}"
        );
        assert!(!device(&json!({"owner": null}), Style::default()).contains("owner"));
    }
}
