//! `umbel ctl certificate`: lists, issues and revokes device certificates.

mod bulk_issue;
pub mod ca;
mod ca_args;
pub(super) mod credentials;
mod device_list;
mod policies;

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::{certificates::CertificateId, time::Timestamp};

use self::credentials::{CredentialArgs, Request};
use super::{
    CommandOutput,
    client::{Client, Method},
    cluster::post,
    connection::Connection,
    failure::CommandError,
    pagination::Page,
    show::{Style, cell, items, text},
    stderr_output, stdout_output,
    table::{Cell, Color, columns, pairs},
};
use crate::clock;

/// Certificate filter.
#[derive(Clone, Debug, Args)]
pub struct CertificateFilter {
    /// Filter by status: active, inactive, revoked or `pending_activation`. Can be repeated.
    #[arg(long)]
    status: Vec<String>,
    /// Filter by device.
    #[arg(long)]
    device: Option<String>,
    /// Filter by the ID of the issuing CA's certificate.
    #[arg(long, value_name = "ID")]
    issuer: Option<String>,
    /// List only certificates that expire within a duration (30d) or before a date (2027-03-01).
    #[arg(long, value_name = "TIME", value_parser = later)]
    ends_within: Option<Timestamp>,
    /// Filter by attached policy.
    #[arg(long, value_name = "NAME")]
    policy: Option<String>,
    /// Count certificates by expiry month.
    #[arg(long, conflicts_with_all = ["limit", "all", "sort"])]
    by_month: bool,
    #[command(flatten)]
    page: Page,
}

/// Subcommands of `umbel ctl certificate`.
#[derive(Clone, Debug, Subcommand)]
pub enum CertificateCommand {
    /// List registered certificates, or count them by expiry month.
    List(CertificateFilter),
    /// Issue a new key and certificate for a device. Its earlier certificates stay valid.
    Create {
        /// Device ID.
        device: String,
        #[command(flatten)]
        credentials: CredentialArgs,
    },
    /// Show the details of a certificate.
    #[command(alias = "show")]
    Get {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
    },
    /// Register a certificate that was issued outside Umbel.
    Add {
        /// Certificate file (PEM).
        file: String,
        /// Device ID, if it differs from the certificate's common name.
        #[arg(long)]
        device: Option<String>,
        /// Trust the certificate by its fingerprint, on listeners for registered certificates. Only --device names its device.
        #[arg(long)]
        without_ca: bool,
    },
    /// Permanently revoke a certificate and close its connections. Takes effect on all nodes within a second. With `--device`,
    /// revoke all known certificates of the device.
    Revoke {
        /// One certificate, or the certificates of a device.
        #[command(flatten)]
        which: CertificateSelector,
        /// Until this time, also reject every certificate of the device that was issued before now, even an unregistered one.
        /// Examples: 30d, 2027-03-01.
        #[arg(long, value_name = "TIME", value_parser = later, requires = "device")]
        until: Option<Timestamp>,
        /// Like `--until`, for as long as any of those certificates can be valid.
        #[arg(long, requires = "device", conflicts_with = "until")]
        block: bool,
    },
    /// Reject a certificate until it is activated again, and close its connections.
    Deactivate {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
    },
    /// Activate a pending or inactive certificate. With `--device`, lift a block set by `revoke --until`.
    Activate {
        /// One certificate, or the certificates of a device.
        #[command(flatten)]
        which: CertificateSelector,
    },
    /// Attach a policy to a certificate. The device then has only the combined permissions of the attached policies.
    Attach {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
        /// Policy name.
        policy: String,
        /// Store this policy document (JSON) with the certificate, instead of attaching a catalog policy.
        #[arg(long, value_name = "FILE")]
        inline: Option<String>,
    },
    /// Detach a policy from a certificate. The last one is replaced by `aws:no-permissions`: detach that to restore the default device policy.
    Detach {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
        /// Policy name.
        policy: String,
    },
    /// Delete the record of a certificate that is not active. Umbel still rejects the certificate until it expires.
    Delete {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
    },
}

/// One certificate, or the certificates of a device.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct CertificateSelector {
    /// Certificate ID, or a certificate file (PEM).
    #[arg(value_name = "ID|FILE")]
    id: Option<String>,
    /// Select a device instead of one certificate.
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
}

impl CertificateSelector {
    pub(super) const fn of_device(device: String) -> Self {
        Self {
            id: None,
            device: Some(device),
        }
    }
}

const CERTIFICATES: [&str; 3] = ["api", "v1", "certificates"];

async fn list_all(
    client: &Client,
    filter: CertificateFilter,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let filters = [
        ("device", filter.device),
        ("issuer", filter.issuer),
        ("ends_before", filter.ends_within.map(Timestamp::rfc3339)),
        ("policy", filter.policy),
    ];
    let filters = filters
        .into_iter()
        .filter_map(|(name, text)| Some((name, text?)));
    let statuses = filter.status.into_iter().map(|status| ("status", status));
    let query: Vec<_> = filters.chain(statuses).collect();

    if filter.by_month {
        let counts = client.get(&["api", "v1", "certificates", "expiry"], &query);
        return Ok(stdout_output(style.render(&counts.await?, months)));
    }
    let page = filter.page.list(client, &CERTIFICATES, query).await?;
    Ok(page.print(style, certificates))
}

pub(super) async fn run(
    client: &Client,
    command: CertificateCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        CertificateCommand::List(filter) => list_all(client, filter, style).await,
        CertificateCommand::Create {
            device,
            credentials,
        } => {
            Request::prepare(&device, credentials)?
                .issue(client, style)
                .await
        },
        CertificateCommand::Get { id } => {
            let path = ["api", "v1", "certificates", &resolve_id(&id)?];
            Ok(stdout_output(
                style.render(&client.get(&path, &[]).await?, certificate),
            ))
        },
        CertificateCommand::Add {
            file,
            device,
            without_ca,
        } => {
            let body = registration_body(&file, device, without_ca)?;
            let record = post(client, &CERTIFICATES, body).await?;
            Ok(stdout_output(style.render(&record, certificate)))
        },
        CertificateCommand::Revoke {
            which: selector,
            until,
            block,
        } => {
            let response = if let Some(device) = &selector.device {
                let path = ["api", "v1", "devices", device, "certificates", "revoke"];
                post(client, &path, revocation_body(until, block)).await?
            } else {
                change_status(client, selector.id.as_deref(), "revoke").await?
            };
            Ok(revocation_output(&response, until, block, style))
        },
        CertificateCommand::Deactivate { id } => {
            let response = change_status(client, Some(&id), "deactivate").await?;
            Ok(status_change_output(&response, style))
        },
        CertificateCommand::Activate { which: selector } => {
            if let Some(device) = &selector.device {
                let path = ["api", "v1", "devices", device, "certificates", "readmit"];
                post(client, &path, json!({})).await?;
                return Ok(stderr_output(format!(
                    "{device} may connect again with certificates that are not individually revoked\n"
                )));
            }

            let response = change_status(client, selector.id.as_deref(), "activate").await?;
            Ok(status_change_output(&response, style))
        },
        CertificateCommand::Attach { id, policy, inline } => {
            policies::attach(client, &id, &policy, inline.as_deref(), style).await
        },
        CertificateCommand::Detach { id, policy } => {
            policies::detach(client, &id, &policy, style).await
        },
        CertificateCommand::Delete { id } => {
            let id = resolve_id(&id)?;
            let path = ["api", "v1", "certificates", &id];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            Ok(stderr_output(format!(
                "the record of {id} is deleted; the certificate is still refused\n"
            )))
        },
    }
}

fn registration_body(
    file: &str,
    device: Option<String>,
    without_ca: bool,
) -> Result<Value, CommandError> {
    let mut body = json!({ "pem": read_leaf_pem(file)?, "origin": if without_ca { "registered" } else { "ctl" } });
    if let (Some(device), Some(body)) = (device, body.as_object_mut()) {
        body.insert("device".to_owned(), json!(device));
    }
    Ok(body)
}

/// Registers a newly issued certificate and returns its ID. Returns `None` if no server was
/// specified.
pub(crate) async fn register(
    connection: &Connection,
    pem: &str,
) -> Option<Result<String, CommandError>> {
    connection.server.as_ref()?;
    let record = async {
        let client = Client::from_args(connection)?;
        let body = json!({ "pem": pem, "origin": "ca" });
        let record = post(&client, &CERTIFICATES, body).await?;
        Ok(record.get("id").map_or_default(text))
    };
    Some(record.await)
}

/// Resolves a certificate ID. An unknown certificate given as a file is registered first, so that
/// its record has more than the ID.
async fn resolve_and_register(client: &Client, id_or_file: &str) -> Result<String, CommandError> {
    let certificate_id = resolve_id(id_or_file)?;
    if id_or_file.parse::<CertificateId>().is_err() {
        let record = client
            .get(&["api", "v1", "certificates", &certificate_id], &[])
            .await;
        if matches!(record, Err(CommandError::Refused { status: 404, .. })) {
            let body = json!({ "pem": read_leaf_pem(id_or_file)?, "origin": "ctl" });
            post(client, &CERTIFICATES, body).await?;
        }
    }
    Ok(certificate_id)
}

/// Applies `verb`, such as `revoke`, to one certificate.
async fn change_status(
    client: &Client,
    id_or_file: Option<&str>,
    verb: &str,
) -> Result<Value, CommandError> {
    let certificate_id = resolve_and_register(client, id_or_file.unwrap_or_default()).await?;
    post(
        client,
        &["api", "v1", "certificates", &certificate_id, verb],
        json!({}),
    )
    .await
}

/// Parses a certificate ID, or computes it from a certificate file.
fn resolve_id(id: &str) -> Result<String, CommandError> {
    if let Ok(id) = id.parse::<CertificateId>() {
        return Ok(id.to_string());
    }
    let certificates = umbel_pki::load_certificates(Path::new(id));
    let certificate = certificates.ok().and_then(|chain| chain.into_iter().next());
    let certificate = certificate.ok_or_else(|| {
        CommandError::Usage(format!(
            "{id}: neither a certificate ID (64 hexadecimal digits) nor a certificate file"
        ))
    })?;
    Ok(umbel_pki::certificate_id(&certificate).to_string())
}

/// Reads the first certificate of a file. The rest is its CA chain.
fn read_leaf_pem(file: &str) -> Result<String, CommandError> {
    const END: &str = "-----END CERTIFICATE-----";
    let text = crate::text_file::read(file);
    let text = text.map_err(|error| CommandError::Usage(format!("{file}: {error}")))?;
    let end = text.find(END).map(|index| index + END.len());
    let begin = text.find("-----BEGIN CERTIFICATE-----");
    let pem = begin.zip(end).and_then(|(begin, end)| text.get(begin..end));
    let pem = pem.ok_or_else(|| CommandError::Usage(format!("{file}: it holds no certificate")))?;
    Ok(format!("{pem}\n"))
}

/// Parses a timestamp, or a duration from now.
fn later(text: &str) -> Result<Timestamp, String> {
    if let Some(span) = umbel_core::time::parse_span(text) {
        return Ok(clock::now() + span);
    }
    clock::parse(text).ok_or_else(|| "write 7d, 2027-03-01 or 2027-03-01T12:00:00Z".to_owned())
}

fn certificates(body: &Value, style: Style) -> String {
    let headers = [
        "ID",
        "STATUS",
        "DEVICE",
        "EXPIRES",
        "LAST USED",
        "ORIGIN",
        "KNOWN SINCE",
    ];

    let rows = items(body, "items").map(|record| {
        vec![
            cell(record, "id"),
            status(record),
            cell(record, "device"),
            cell(record, "not_after"),
            cell(record, "last_used"),
            cell(record, "origin"),
            cell(record, "made_at"),
        ]
    });
    columns(&headers, rows.collect(), style.is_colored)
}

fn certificate(record: &Value, style: Style) -> String {
    let policies = record["policies"].as_array().into_iter().flatten();
    let policies: Vec<_> = policies
        .map(text)
        .map(|name| match record["inline_policies"].get(&name) {
            Some(_) => format!("{name} (inline)"),
            None => name,
        })
        .collect();

    let rows = vec![
        ("id", cell(record, "id")),
        ("status", status(record)),
        ("device", cell(record, "device")),
        ("policies", Cell::new(&policies.join(", "))),
        ("common name", cell(record, "common_name")),
        ("serial", cell(record, "serial")),
        ("issuer", cell(record, "issuer")),
        ("valid from", cell(record, "not_before")),
        ("expires", cell(record, "not_after")),
        ("origin", cell(record, "origin")),
        ("other devices", cell(record, "other_devices")),
        ("client IDs", cell(record, "client_ids")),
        ("known since", cell(record, "made_at")),
        ("last change", cell(record, "changed_at")),
        ("last used", cell(record, "last_used")),
    ];
    pairs(rows, style.is_colored)
}

/// The API keeps the status `active` after expiry.
pub(super) fn is_expired(certificate: &Value) -> bool {
    let expiry = certificate["not_after"].as_str().and_then(clock::parse);
    certificate["status"] == "active" && expiry.is_some_and(|expiry| expiry < clock::now())
}

fn status(record: &Value) -> Cell {
    if is_expired(record) {
        return Cell::new("expired").colored(Color::Bad);
    }
    let color = match record["status"].as_str() {
        Some("active") => Color::Good,
        Some("revoked" | "inactive") => Color::Bad,
        _ => Color::None,
    };
    cell(record, "status").colored(color)
}

fn months(body: &Value, style: Style) -> String {
    let months = body["months"].as_object().into_iter().flatten();
    let rows = months.map(|(month, count)| vec![Cell::new(month), Cell::new(&text(count))]);
    columns(&["MONTH", "EXPIRING"], rows.collect(), style.is_colored)
}

fn revocation_body(until: Option<Timestamp>, block: bool) -> Value {
    if block {
        return json!({ "block": true });
    }
    json!({ "until": until.map(Timestamp::rfc3339) })
}

fn revocation_output(
    response: &Value,
    until: Option<Timestamp>,
    block: bool,
    style: Style,
) -> CommandOutput {
    let mut output = status_change_output(response, style);
    let block_period = until.map(|until| format!("until {}", until.rfc3339()));
    let block_period = block_period.or_else(|| block.then(|| "until you unblock it".to_owned()));
    if let Some(block_period) = block_period.filter(|_| !style.is_structured()) {
        output.stdout = format!("the device is blocked {block_period}\n");
    }
    output
}

/// Formats the changed certificates and the disconnected clients.
fn status_change_output(response: &Value, style: Style) -> CommandOutput {
    let string_list = |field: &str| -> Vec<String> {
        let names = response[field].as_array().into_iter().flatten();
        names.map(text).collect()
    };
    let certificates = response["certificates"].as_array().into_iter().flatten();
    let mut lines: Vec<_> = certificates
        .map(|record| format!("{} is {}", text(&record["id"]), text(&record["status"])))
        .collect();

    let disconnected = string_list("disconnected");
    let still_connected = string_list("remaining");
    if !disconnected.is_empty() {
        lines.push(format!("disconnected: {}", disconnected.join(", ")));
    }
    if !still_connected.is_empty() {
        let still_connected = still_connected.join(", ");
        lines.push(format!(
            "still connected, because their listener requires no certificate or their node does not answer: {still_connected}"
        ));
    }

    let stderr_text = lines.into_iter().map(|line| line + "\n").collect();
    let out = if style.is_structured() {
        style.render(response, |_, _| String::new())
    } else {
        String::new()
    };
    CommandOutput {
        stdout: out,
        stderr: stderr_text,
    }
}
