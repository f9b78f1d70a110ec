//! Certificates of devices: which are known, when they end, and who is thrown out.

mod bulk_issue;
pub mod ca;
mod ca_args;
pub(super) mod credentials;
mod device_list;

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::{certificates::CertificateId, time::Timestamp};

use self::credentials::{CredentialArgs, Request};
use super::{
    Printed,
    client::{Client, Method},
    cluster::post,
    connection::Connection,
    failure::Failure,
    noted,
    pagination::Page,
    print,
    show::{Style, cell, items, text},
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
    },
    /// Permanently revoke a certificate and close its connections. Takes effect on all nodes within a second. With `--device`,
    /// revoke all known certificates of the device.
    Revoke {
        /// One certificate, or the certificates of a device.
        #[command(flatten)]
        which: Which,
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
        which: Which,
    },
    /// Attach a policy to a certificate. The device then has only the combined permissions of the attached policies.
    Attach {
        /// Certificate ID, or a certificate file (PEM).
        #[arg(value_name = "ID|FILE")]
        id: String,
        /// Policy name.
        policy: String,
    },
    /// Detach a policy from a certificate. With no policy attached, the default device policy applies.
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
pub struct Which {
    /// Certificate ID, or a certificate file (PEM).
    #[arg(value_name = "ID|FILE")]
    id: Option<String>,
    /// Select a device instead of one certificate.
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
}

const CERTIFICATES: [&str; 3] = ["api", "v1", "certificates"];

async fn list_all(
    client: &Client,
    filter: CertificateFilter,
    style: Style,
) -> Result<Printed, Failure> {
    let texts = [
        ("device", filter.device),
        ("issuer", filter.issuer),
        ("ends_before", filter.ends_within.map(Timestamp::rfc3339)),
        ("policy", filter.policy),
    ];
    let texts = texts
        .into_iter()
        .filter_map(|(name, text)| Some((name, text?)));
    let statuses = filter.status.into_iter().map(|status| ("status", status));
    let query: Vec<_> = texts.chain(statuses).collect();
    if filter.by_month {
        let counted = client.get(&["api", "v1", "certificates", "expiry"], &query);
        return Ok(print(style.value(&counted.await?, months)));
    }
    let page = filter.page.list(client, &CERTIFICATES, query).await?;
    Ok(page.print(style, certificates))
}

pub(super) async fn run(
    client: &Client,
    command: CertificateCommand,
    style: Style,
) -> Result<Printed, Failure> {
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
            let path = ["api", "v1", "certificates", &named(&id)?];
            Ok(print(
                style.value(&client.get(&path, &[]).await?, certificate),
            ))
        },
        CertificateCommand::Add { file, device } => {
            let mut body = json!({ "pem": read(&file)?, "origin": "ctl" });
            if let (Some(device), Some(body)) = (device, body.as_object_mut()) {
                body.insert("device".to_owned(), json!(device));
            }
            let known = post(client, &CERTIFICATES, body).await?;
            Ok(print(style.value(&known, certificate)))
        },
        CertificateCommand::Revoke {
            which,
            until,
            block,
        } => {
            let done = if let Some(device) = &which.device {
                let path = ["api", "v1", "devices", device, "certificates", "revoke"];
                post(client, &path, revocation(until, block)).await?
            } else {
                change(client, which.id.as_deref(), "revoke").await?
            };
            Ok(revoked(&done, (until, block), style))
        },
        CertificateCommand::Deactivate { id } => {
            let done = change(client, Some(&id), "deactivate").await?;
            Ok(thrown_out(&done, style))
        },
        CertificateCommand::Activate { which } => {
            if let Some(device) = &which.device {
                let path = ["api", "v1", "devices", device, "certificates", "readmit"];
                post(client, &path, json!({})).await?;
                return Ok(noted(format!(
                    "{device} may connect again with certificates that are not individually revoked\n"
                )));
            }
            let done = change(client, which.id.as_deref(), "activate").await?;
            Ok(thrown_out(&done, style))
        },
        CertificateCommand::Attach { id, policy } => {
            govern(client, (&id, &policy), Method::PUT, style).await
        },
        CertificateCommand::Detach { id, policy } => {
            govern(client, (&id, &policy), Method::DELETE, style).await
        },
        CertificateCommand::Delete { id } => {
            let id = named(&id)?;
            let path = ["api", "v1", "certificates", &id];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            Ok(noted(format!(
                "the record of {id} is deleted; the certificate is still refused\n"
            )))
        },
    }
}

/// Puts a certificate that was just issued on record, if a cluster is named: its id, or why it is not.
pub(crate) async fn register(to: &Connection, pem: &str) -> Option<Result<String, Failure>> {
    to.server.as_ref()?;
    let known = async {
        let client = Client::of(to)?;
        let body = json!({ "pem": pem, "origin": "ca" });
        let known = post(&client, &CERTIFICATES, body).await?;
        Ok(known.get("id").map(text).unwrap_or_default())
    };
    Some(known.await)
}

/// The id of a certificate. Of one that is at hand as a file more is known than its name, so it is told first.
async fn introduced(client: &Client, id: &str) -> Result<String, Failure> {
    let name = named(id)?;
    if id.parse::<CertificateId>().is_err() {
        let known = client.get(&["api", "v1", "certificates", &name], &[]).await;
        if matches!(known, Err(Failure::Refused { status: 404, .. })) {
            let body = json!({ "pem": read(id)?, "origin": "ctl" });
            post(client, &CERTIFICATES, body).await?;
        }
    }
    Ok(name)
}

/// Does something to one certificate.
async fn change(client: &Client, id: Option<&str>, verb: &str) -> Result<Value, Failure> {
    let name = introduced(client, id.unwrap_or_default()).await?;
    post(
        client,
        &["api", "v1", "certificates", &name, verb],
        json!({}),
    )
    .await
}

/// Gives a policy to a certificate, or takes it away. One that is at hand as a file is known from then on.
async fn govern(
    client: &Client,
    (id, policy): (&str, &str),
    method: Method,
    style: Style,
) -> Result<Printed, Failure> {
    let name = introduced(client, id).await?;
    let path = ["api", "v1", "certificates", &name, "policies", policy];
    let known = client.send(method, &path, &[], None, None).await?;
    Ok(print(style.value(&known, certificate)))
}

/// The id that somebody means: itself, or that of a certificate in a file.
fn named(id: &str) -> Result<String, Failure> {
    if let Ok(id) = id.parse::<CertificateId>() {
        return Ok(id.to_string());
    }
    let certificates = umbel_pki::load_certificates(Path::new(id));
    let first = certificates.ok().and_then(|all| all.into_iter().next());
    let first = first.ok_or_else(|| {
        Failure::Usage(format!(
            "{id}: neither a certificate ID (64 hexadecimal digits) nor a certificate file"
        ))
    })?;
    Ok(umbel_pki::certificate_id(&first).to_string())
}

/// The first certificate of a file: what follows is its authority's.
fn read(file: &str) -> Result<String, Failure> {
    const END: &str = "-----END CERTIFICATE-----";
    let text = crate::text_file::read(file);
    let text = text.map_err(|error| Failure::Usage(format!("{file}: {error}")))?;
    let end = text.find(END).map(|at| at + END.len());
    let begin = text.find("-----BEGIN CERTIFICATE-----");
    let part = begin.zip(end).and_then(|(begin, end)| text.get(begin..end));
    let part = part.ok_or_else(|| Failure::Usage(format!("{file}: it holds no certificate")))?;
    Ok(format!("{part}\n"))
}

/// A time to come, or how far off it is.
fn later(text: &str) -> Result<Timestamp, String> {
    if let Some(span) = umbel_core::time::parse_span(text) {
        return Ok(clock::now() + span);
    }
    clock::parse(text).ok_or_else(|| "write 7d, 2027-03-01 or 2027-03-01T12:00:00Z".to_owned())
}

fn certificates(body: &Value, style: Style) -> String {
    let head = [
        "ID",
        "STATUS",
        "DEVICE",
        "EXPIRES",
        "LAST USED",
        "ORIGIN",
        "KNOWN SINCE",
    ];
    let rows = items(body, "items").map(|one| {
        vec![
            cell(one, "id"),
            status(one),
            cell(one, "device"),
            cell(one, "not_after"),
            cell(one, "last_used"),
            cell(one, "origin"),
            cell(one, "made_at"),
        ]
    });
    columns(&head, rows.collect(), style.is_colored)
}

fn certificate(one: &Value, style: Style) -> String {
    let policies = one["policies"].as_array().into_iter().flatten();
    let policies: Vec<_> = policies.map(text).collect();
    let rows = vec![
        ("id", cell(one, "id")),
        ("status", status(one)),
        ("device", cell(one, "device")),
        ("policies", Cell::new(&policies.join(", "))),
        ("common name", cell(one, "common_name")),
        ("serial", cell(one, "serial")),
        ("issuer", cell(one, "issuer")),
        ("valid from", cell(one, "not_before")),
        ("expires", cell(one, "not_after")),
        ("origin", cell(one, "origin")),
        ("known since", cell(one, "made_at")),
        ("last change", cell(one, "changed_at")),
        ("last used", cell(one, "last_used")),
    ];
    pairs(rows, style.is_colored)
}

fn status(one: &Value) -> Cell {
    let color = match one["status"].as_str() {
        Some("active") => Color::Good,
        Some("revoked" | "inactive") => Color::Bad,
        _ => Color::None,
    };
    cell(one, "status").colored(color)
}

fn months(body: &Value, style: Style) -> String {
    let months = body["months"].as_object().into_iter().flatten();
    let rows = months.map(|(month, count)| vec![Cell::new(month), Cell::new(&text(count))]);
    columns(&["MONTH", "EXPIRING"], rows.collect(), style.is_colored)
}

fn revocation(until: Option<Timestamp>, block: bool) -> Value {
    if block {
        return json!({ "block": true });
    }
    json!({ "until": until.map(Timestamp::rfc3339) })
}

fn revoked(done: &Value, (until, block): (Option<Timestamp>, bool), style: Style) -> Printed {
    let mut printed = thrown_out(done, style);
    let end = until.map(|until| format!("until {}", until.rfc3339()));
    let end = end.or_else(|| block.then(|| "as long as its certificates are valid".to_owned()));
    if let Some(end) = end.filter(|_| !style.is_structured()) {
        printed.out = format!("the device is blocked {end}\n");
    }
    printed
}

/// What came of a change: what it was done to, and who went.
fn thrown_out(done: &Value, style: Style) -> Printed {
    let names = |member: &str| -> Vec<String> {
        let names = done[member].as_array().into_iter().flatten();
        names.map(text).collect()
    };
    let certificates = done["certificates"].as_array().into_iter().flatten();
    let mut lines: Vec<_> = certificates
        .map(|one| format!("{} is {}", text(&one["id"]), text(&one["status"])))
        .collect();
    let (gone, left) = (names("disconnected"), names("remaining"));
    if !gone.is_empty() {
        lines.push(format!("disconnected: {}", gone.join(", ")));
    }
    if !left.is_empty() {
        let left = left.join(", ");
        lines.push(format!(
            "still connected, because their node does not answer: {left}"
        ));
    }
    let note = lines.into_iter().map(|line| line + "\n").collect();
    let out = if style.is_structured() {
        style.value(done, |_, _| String::new())
    } else {
        String::new()
    };
    Printed { out, note }
}
