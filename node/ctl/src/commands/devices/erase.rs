//! `umbel ctl device erase-history`.

use serde_json::Value;
use umbel_core::controllers::Mac;

use super::unregistered_note;
use crate::commands::{
    CommandOutput,
    client::{Client, Method},
    confirm::confirm,
    failure::CommandError,
    show::{Style, items, text},
    stdout_output,
};

pub(super) async fn run(
    client: &Client,
    id: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    confirm(
        style,
        &format!("This erases the history of {id}. It cannot be undone."),
    )?;
    let history_path = ["api", "v1", "devices", id, "history"];
    let erasure = client
        .send(Method::DELETE, &history_path, &[], None, None)
        .await?;

    let mut output = show(&erasure, style);
    output.stderr = unregistered_note(client, id).await;
    output.stderr.push_str(&sensors_note(client, id).await);
    Ok(output)
}

/// Returns a line for each sensor of an F2 controller. A sensor has its own ID and history.
pub(super) async fn sensors_note(client: &Client, id: &str) -> String {
    if Mac::parse(id).is_none() {
        return String::new();
    }
    match client
        .get(&["api", "v1", "devices", id, "wiring"], &[])
        .await
    {
        Ok(wiring) => describe_sensors(&wiring),
        Err(error) if error.status() == 404 => String::new(),
        Err(error) => {
            format!("cannot check for wired sensors, which keep their history: {error}\n")
        },
    }
}

fn describe_sensors(wiring: &Value) -> String {
    items(wiring, "connectors")
        .flat_map(|connector| items(connector, "pins"))
        .filter_map(|pin| pin.pointer("/sensor/device")?.as_str())
        .flat_map(|sensor| {
            [
                "a wired sensor keeps its readings: run `umbel ctl device erase-history ",
                sensor,
                "`\n",
            ]
        })
        .collect()
}

pub(super) async fn status(
    client: &Client,
    id: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let erasure_path = ["api", "v1", "devices", id, "history", "erasure"];
    Ok(show(&client.get(&erasure_path, &[]).await?, style))
}

/// Returns a line about the sites that still have the history of a deleted device, if there are any.
pub(super) async fn sites_note(client: &Client, id: &str) -> String {
    let erasure = ["api", "v1", "devices", id, "history", "erasure"];
    match client.get(&erasure, &[]).await {
        Ok(erasure) => describe_sites(&erasure),
        Err(error) => {
            format!("cannot check whether linked sites have erased the history: {error}\n")
        },
    }
}

fn describe_sites(erasure: &Value) -> String {
    if erasure.get("confirmed_by_sites") != Some(&Value::Bool(false)) {
        return String::new();
    }
    let names: Vec<_> = items(erasure, "pending_sites").map(text).collect();
    let sites = match names.as_slice() {
        [] => "linked sites".to_owned(),
        [name] => format!("site {name}"),
        _ => format!("the sites {}", names.join(", ")),
    };
    format!(
        "the erasure is pending at {sites}: a site erases its data at its next sync, if it runs release 0.4 and has no `name-taken` conflict for the device\n"
    )
}

fn show(erasure: &Value, style: Style) -> CommandOutput {
    stdout_output(style.render(erasure, |_, _| describe(erasure)))
}

fn describe(erasure: &Value) -> String {
    let field = |name: &str| erasure.get(name).map_or_default(text);
    let purge_state = if erasure.get("purged") == Some(&Value::Bool(true)) {
        "complete"
    } else {
        "pending"
    };
    let scrub_state = if erasure.get("scrubbed") == Some(&Value::Bool(true)) {
        "scrubbed"
    } else {
        "not scrubbed yet (see `history.scrub_interval`)"
    };

    let sites_text = describe_sites(erasure);
    let scope_text = if sites_text.is_empty() {
        ""
    } else {
        " in the cloud"
    };

    format!(
        "the history of {} before {} is erased{scope_text}; its purge from the history stores is {purge_state}\n\
         the Raft logs and state files are {scrub_state}\n\
         the audit log keeps its entries, without the shadow values but with command parameters\n{sites_text}",
        field("device"),
        field("erased_before")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{describe, describe_sensors};

    #[test]
    fn the_erasure_of_a_controller_names_its_wired_sensors() {
        let pins = json!([{"sensor": null}, {"sensor": {"device": "f2-sensor-11"}}]);
        let note = describe_sensors(&json!({"connectors": [{"pins": pins}]}));
        assert_eq!(note.lines().count(), 1);
        assert!(note.contains("erase-history f2-sensor-11`"));
    }

    #[test]
    fn a_scrubbed_erasure_names_the_entries_that_remain() {
        let output = describe(&json!({"device": "oven", "purged": true, "scrubbed": true}));
        assert!(output.contains("are scrubbed\nthe audit log keeps its entries, without"));
    }
}
