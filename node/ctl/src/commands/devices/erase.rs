//! `umbel ctl device erase-history`.

use serde_json::Value;

use super::path;
use crate::commands::{
    CommandOutput,
    client::{Client, Method},
    confirm::confirm,
    failure::CommandError,
    show::{Style, text},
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
    let history = ["api", "v1", "devices", id, "history"];
    let erasure = client
        .send(Method::DELETE, &history, &[], None, None)
        .await?;

    let mut output = show(&erasure, style);
    // The API accepts any ID, so a typing error would look like a success.
    let device = client.get(&path(id), &[]).await;
    if device.is_err_and(|error| error.status() == 404) {
        output.stderr = format!("{id} is not a registered device: check the spelling\n");
    }
    Ok(output)
}

pub(super) async fn status(
    client: &Client,
    id: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let erasure = ["api", "v1", "devices", id, "history", "erasure"];
    Ok(show(&client.get(&erasure, &[]).await?, style))
}

fn show(erasure: &Value, style: Style) -> CommandOutput {
    stdout_output(style.render(erasure, |_, _| describe(erasure)))
}

fn describe(erasure: &Value) -> String {
    let field = |name: &str| erasure.get(name).map(text).unwrap_or_default();
    let state = if erasure.get("purged") == Some(&Value::Bool(true)) {
        "complete"
    } else {
        "pending"
    };
    let scrub = if erasure.get("scrubbed") == Some(&Value::Bool(true)) {
        "scrubbed"
    } else {
        "not scrubbed yet (see `history.scrub_interval`)"
    };

    format!(
        "the history of {} before {} is erased; its purge from the history stores is {state}\n\
         the Raft logs and state files are {scrub}\n\
         the audit log keeps its entries, without the shadow values\n",
        field("device"),
        field("erased_before")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::describe;

    #[test]
    fn a_scrubbed_erasure_names_the_entries_that_remain() {
        let output = describe(&json!({"device": "oven", "purged": true, "scrubbed": true}));
        assert!(output.contains("are scrubbed\nthe audit log keeps its entries, without"));
    }
}
