//! `umbel ctl customer`: the owners and guests of devices, and claim codes.

mod codes;

use clap::Subcommand;
use serde_json::{Value, json};

use super::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    pagination::Page,
    show::{Style, cell, field_table, items, text},
    stderr_output, stdout_output,
    table::{Cell, pairs},
};

/// Subcommands of `umbel ctl customer`.
#[derive(Clone, Debug, Subcommand)]
pub enum CustomerCommand {
    /// List the owner, the guests and the open invitations of a device.
    List {
        /// Device ID.
        device: String,
    },
    /// List the devices that a customer owns or is a guest of.
    Devices {
        /// Customer ID: the `sub` of their JWT, or the name of their user. Like all queries, this one ignores case.
        customer: String,
        #[command(flatten)]
        page: Page,
    },
    /// Make a customer the owner of a device. The former owner and all guests lose their access.
    Transfer {
        /// Device ID.
        device: String,
        /// Customer ID of the new owner: the `sub` of their JWT, or the name of their user.
        customer: String,
    },
    /// Remove the owner and all guests of a device. The next customer can then claim it.
    Release {
        /// Device ID.
        device: String,
    },
    /// Print a code with which one customer becomes a guest. It is valid for seven days.
    Invite {
        /// Device ID.
        device: String,
        /// `view` allows reading. `control` also allows changing shadows and sending commands.
        #[arg(long, value_parser = ["view", "control"])]
        access: String,
    },
    /// Withdraw the open invitations of a device.
    WithdrawInvitations {
        /// Device ID.
        device: String,
    },
    /// Remove a guest from a device.
    RemoveGuest {
        /// Device ID.
        device: String,
        /// Customer ID of the guest.
        customer: String,
    },
    /// Issue permanent claim codes for labels, and print them as CSV. Umbel cannot show a code again.
    Codes(codes::CodesArgs),
}

pub(super) async fn run(
    client: &Client,
    command: CustomerCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        CustomerCommand::List { device } => {
            let customers = send(client, Method::GET, &[&device, "customers"], None).await?;
            Ok(stdout_output(style.render(&customers, show_customers)))
        },
        CustomerCommand::Devices { customer, page } => {
            let escaped = customer.replace('\\', "\\\\").replace('"', "\\\"");
            let filter = vec![("q", format!("customer:=\"{escaped}\""))];
            let devices = page.list(client, &["api", "v1", "devices"], filter).await?;
            Ok(devices.print(style, show_devices))
        },
        CustomerCommand::Transfer { device, customer } => {
            let body = json!({ "customer": customer });
            let customers = send(client, Method::PUT, &[&device, "owner"], Some(body)).await?;
            Ok(stdout_output(style.render(&customers, show_customers)))
        },
        CustomerCommand::Release { device } => {
            send(client, Method::DELETE, &[&device, "owner"], None).await?;
            Ok(stderr_output(format!("{device} has no owner\n")))
        },
        CustomerCommand::Invite { device, access } => {
            let body = json!({ "access": access });
            let path = [&device, "invitations"];
            let invitation = send(client, Method::POST, &path, Some(body)).await?;
            Ok(stdout_output(style.render(&invitation, show_invitation)))
        },
        CustomerCommand::WithdrawInvitations { device } => {
            send(client, Method::DELETE, &[&device, "invitations"], None).await?;
            Ok(stderr_output(format!("{device} has no open invitation\n")))
        },
        CustomerCommand::RemoveGuest { device, customer } => {
            let path = [&device, "guests", &customer];
            send(client, Method::DELETE, &path, None).await?;
            Ok(stderr_output(format!(
                "{customer} is no longer a guest of {device}\n"
            )))
        },
        CustomerCommand::Codes(args) => Box::pin(codes::run(client, &args, style)).await,
    }
}

/// `device_path` starts with the device ID.
async fn send(
    client: &Client,
    method: Method,
    device_path: &[&str],
    body: Option<Value>,
) -> Result<Value, CommandError> {
    let path = [&["api", "v1", "devices"], device_path].concat();
    let body = body.as_ref().map(Value::to_string);
    Box::pin(client.send(method, &path, &[], body, None)).await
}

fn show_customers(customers: &Value, style: Style) -> String {
    let fields = [("CUSTOMER", "id"), ("ACCESS", "access"), ("SINCE", "since")];
    let table = field_table(customers, &fields, style);

    let has_claim_code = customers["has_claim_code"] == true;
    let claim_code = if has_claim_code { "issued" } else { "none" };
    let mut rows = vec![("claim code", Cell::new(claim_code))];
    for invitation in items(customers, "invitations") {
        let access = text(&invitation["access"]);
        let expires_at = text(&invitation["expires_at"]);
        let summary = format!("{access}, until {expires_at}");
        rows.push(("invitation", Cell::new(&summary)));
    }
    format!("{table}\n{}", pairs(rows, style.is_colored))
}

fn show_devices(devices: &Value, style: Style) -> String {
    let fields = [
        ("ID", "id"),
        ("OWNER", "owner"),
        ("STATE", "state"),
        ("TYPE", "type"),
        ("LAST SEEN", "last_seen"),
    ];
    field_table(devices, &fields, style)
}

fn show_invitation(invitation: &Value, style: Style) -> String {
    let rows = vec![
        ("code", cell(invitation, "code")),
        ("access", cell(invitation, "access")),
        ("expires", cell(invitation, "expires_at")),
    ];
    pairs(rows, style.is_colored)
}
