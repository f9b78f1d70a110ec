//! `umbel ctl client`: MQTT clients and their sessions.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    pagination::Page,
    show::{self, Style, cell, items},
    stderr_output, stdout_output,
    table::{Cell, Color, columns},
};

/// Subcommands of `umbel ctl client`.
#[derive(Clone, Debug, Subcommand)]
pub enum ClientCommand {
    /// List MQTT clients.
    List(Page),
    /// Show a client with its subscriptions.
    Get {
        /// Client ID.
        id: String,
    },
    /// Disconnect a client.
    Disconnect(DisconnectArgs),
}

/// Arguments of `umbel ctl client disconnect`.
#[derive(Clone, Debug, Args)]
pub struct DisconnectArgs {
    /// Client ID.
    id: String,
    /// Also delete the client's session, even if the client is offline.
    #[arg(long)]
    clean_session: bool,
    /// Do not publish the client's will message.
    #[arg(long)]
    prevent_will: bool,
}

pub(super) async fn run(
    client: &Client,
    command: ClientCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ClientCommand::List(page) => {
            let clients = page
                .list(client, &["api", "v1", "clients"], Vec::new())
                .await?;
            Ok(clients.print(style, table))
        },
        ClientCommand::Get { id } => {
            let details = client.get(&["api", "v1", "clients", &id], &[]).await?;
            let filters = client
                .get(&["api", "v1", "clients", &id, "subscriptions"], &[])
                .await?;

            let body = json!({ "client": details, "subscriptions": filters.get("items") });
            Ok(stdout_output(style.render(&body, |_, style| {
                let filters = show::field_table(
                    &filters,
                    &[("SUBSCRIPTION", "filter"), ("QOS", "qos")],
                    style,
                );
                table(&json!({ "items": [details] }), style) + "\n" + &filters
            })))
        },
        ClientCommand::Disconnect(args) => {
            let query = [
                ("clean_session", args.clean_session.to_string()),
                ("prevent_will", args.prevent_will.to_string()),
            ];
            let path = ["api", "v1", "clients", &args.id];
            client
                .send(Method::DELETE, &path, &query, None, None)
                .await?;
            Ok(stderr_output(format!("disconnected {}\n", args.id)))
        },
    }
}

fn table(body: &Value, style: Style) -> String {
    let headers = [
        "ID",
        "KIND",
        "CONNECTED",
        "SINCE",
        "MQTT",
        "ADDRESS",
        "FILTERS",
        "INFLIGHT",
        "QUEUED",
    ];

    let rows = items(body, "items").map(|client| {
        let session = &client["session"];
        let is_connected = client["connected"].as_bool().unwrap_or_default();
        let connected = if is_connected {
            Cell::new("yes").colored(Color::Good)
        } else {
            Cell::new("no").colored(Color::Faint)
        };

        vec![
            cell(client, "id"),
            cell(client, "kind"),
            connected,
            cell(session, "connected_at"),
            cell(session, "protocol"),
            cell(session, "ip"),
            cell(client, "subscriptions"),
            cell(client, "inflight"),
            cell(client, "queued"),
        ]
    });
    columns(&headers, rows.collect(), style.is_colored)
}
