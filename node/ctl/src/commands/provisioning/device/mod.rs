//! `umbel device`: obtains and renews a device certificate, on the device or on an installer's
//! laptop.
//!
//! Each step prints a line to standard output. After an interruption, the next run reuses the key.
//! The server recognizes a device by its key, so no second identity is created. Exit codes are
//! those of `umbel ctl`.

mod args;
mod client;
mod error;
mod folder;

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::Deserialize;
use serde_json::{Map, Value, json, value::RawValue};
use tokio::time::sleep;
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::{
    DeviceKey, PkiError, ValidityPeriod, format_unix_time, load_certificates, load_key, pem,
};

pub use self::args::{ProvisionArgs, ProvisionCommand, RegisterArgs, RenewArgs};
use self::{
    client::{ClientCredentials, RawResponse, Server, Trust},
    error::DeviceCommandError,
    folder::{DeviceDir, DeviceSettings, ServerSettings, StoredCertificate},
};
use crate::{Exit, clock, output};

/// Maximum number of attempts while the server is busy.
const ATTEMPTS_MAX: u32 = 5;
/// Retry delay without `Retry-After`. `RETRY_DELAY_MAX` caps the delay, because an installer is
/// waiting.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(20);

/// Runs one command.
pub fn run(args: ProvisionArgs) -> Exit<'static> {
    Box::pin(async move {
        let is_registering = matches!(args.command, ProvisionCommand::Register(_));
        let result = match DeviceDir::open(args.dir, is_registering) {
            Ok(folder) => match args.command {
                ProvisionCommand::Register(options) => register(&folder, &options).await,
                ProvisionCommand::Renew(options) => renew(&folder, &options).await,
            },
            Err(error) => Err(error),
        };

        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                output::print_error(&error);
                ExitCode::from(error.exit_code())
            },
        }
    })
}

fn print_step(text: impl std::fmt::Display) -> Result<(), DeviceCommandError> {
    output::print_line(text).map_err(|error| DeviceCommandError::Output(format!("{error:#}")))
}

async fn register(folder: &DeviceDir, args: &RegisterArgs) -> Result<(), DeviceCommandError> {
    let device = DeviceId::parse(&args.device)
        .map_err(|error| DeviceCommandError::Usage(format!("`{}`: {error}", args.device)))?;

    let now = clock::now();
    if let Some(stored) = folder.certificate()? {
        if stored.device != device {
            return Err(DeviceCommandError::Usage(format!(
                "{} is the folder of {}: choose another one with --dir",
                folder.path().display(),
                stored.device
            )));
        }
        match folder.find_defect(&stored) {
            Some(defect) => print_step(format!("{defect}: {device} is registered again"))?,
            None if now < stored.period.expires_at() && !args.again => {
                let expiry = format_unix_time(stored.period.not_after);
                let hint = "if its certificate was revoked, add --again";
                return print_step(format!(
                    "{device} is registered already, until {expiry}; {hint}"
                ));
            },
            None => {},
        }
    }

    let attributes = read_device_attributes(args)?;
    let trust = Trust::load(args.ca.as_deref())?;
    let server = Server::new(&args.server, trust, provisioning_credentials(args)?)?;
    let key = folder.key(&device, args.key_type)?;
    print_step(format!("key: {}", key.path().display()))?;
    request_certificate(folder, &server, &device, &key, attributes, args.valid_for).await
}

async fn renew(folder: &DeviceDir, args: &RenewArgs) -> Result<(), DeviceCommandError> {
    let Some(stored) = folder.certificate()? else {
        return Err(DeviceCommandError::NotRegistered(folder.path().to_owned()));
    };
    if let Some(defect) = folder.find_defect(&stored) {
        return Err(DeviceCommandError::Incomplete(defect));
    }
    let StoredCertificate {
        device,
        chain,
        period,
    } = stored;

    let now = clock::now();
    if now >= period.expires_at() {
        return Err(DeviceCommandError::Expired {
            device: device.to_string(),
            end: format_unix_time(period.not_after),
        });
    }
    let renewal_due = period.renewal_due();
    if now < renewal_due && !args.force {
        let expiry = format_unix_time(period.not_after);
        let renewal_due = renewal_due.rfc3339();
        return print_step(format!(
            "the certificate of {device} is valid until {expiry}, and renewal is due at {renewal_due}"
        ));
    }

    let settings = folder.server_settings()?;
    let stored_ca = folder.ca_file(&settings);
    let trust = Trust::load(args.ca.as_deref().or(stored_ca.as_deref()))?;
    let key = folder.key(&device, KeyKind::default())?;
    let credentials = ClientCredentials::Certificate(chain, load_key(key.path())?);
    let server = Server::new(&settings.broker_url, trust, credentials)?;
    request_certificate(folder, &server, &device, &key, Map::new(), args.valid_for).await
}

/// Loads the provisioning credentials: a bootstrap certificate or a token.
fn provisioning_credentials(args: &RegisterArgs) -> Result<ClientCredentials, DeviceCommandError> {
    if let (Some(certificate), Some(key)) = (&args.cert, &args.key) {
        let usage_error = |error: PkiError| DeviceCommandError::Usage(error.to_string());
        let chain = load_certificates(certificate).map_err(usage_error)?;
        return Ok(ClientCredentials::Certificate(
            chain,
            load_key(key).map_err(usage_error)?,
        ));
    }

    let token = args.token.as_deref().map(str::trim);
    let token = token.filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| {
        let reason = "no provisioning credentials: give the manufacturer's certificate with --cert \
                   and --key, or an API token that may change devices with --token";
        DeviceCommandError::Usage(reason.to_owned())
    })?;
    Ok(ClientCredentials::Token(token.to_owned()))
}

/// Collects the device's attributes from `--facts` and the other options.
fn read_device_attributes(args: &RegisterArgs) -> Result<Map<String, Value>, DeviceCommandError> {
    let mut attributes = match &args.facts {
        None => Map::new(),
        Some(path) => {
            let text = std::fs::read(path).map_err(|error| {
                DeviceCommandError::Usage(format!("{}: {error}", path.display()))
            })?;
            serde_json::from_slice(&text).map_err(|error| {
                DeviceCommandError::Usage(format!("{}: {error}", path.display()))
            })?
        },
    };

    if let Some(kind) = &args.kind {
        attributes.insert("device_type".to_owned(), json!(kind));
    }
    if args.site.is_some() || args.zone.is_some() {
        let location = json!({ "site_id": args.site, "zone": args.zone });
        attributes.insert("location".to_owned(), location);
    }
    Ok(attributes)
}

#[derive(Deserialize)]
struct RegistrationResponse {
    certificate: CertificateBundle,
    #[serde(default)]
    config: BTreeMap<String, Box<RawValue>>,
    broker_endpoints: Box<RawValue>,
}

/// Certificates as base64-encoded PEM.
#[derive(Deserialize)]
struct CertificateBundle {
    device_cert: String,
    ca_chain: String,
    warning: Option<String>,
}

/// Requests a certificate for an existing key, and stores it with the CA chain and the
/// configuration.
async fn request_certificate(
    folder: &DeviceDir,
    server: &Server,
    device: &DeviceId,
    key: &DeviceKey,
    mut body: Map<String, Value>,
    validity: Option<Duration>,
) -> Result<(), DeviceCommandError> {
    body.insert("device_id".to_owned(), json!(device.as_str()));
    body.insert("csr".to_owned(), json!(key.create_csr()?));
    let body = Value::Object(body).to_string();

    let mut attempts_left = ATTEMPTS_MAX;
    let (registration, server_cas) = loop {
        attempts_left -= 1;
        let mut connection = server.connect().await?;
        print_step(format!("connected: {}", server.url))?;
        let response = server
            .register(&mut connection, body.clone(), validity)
            .await?;
        if !matches!(response.status, 429 | 503) || attempts_left == 0 {
            break (parse_response(&response)?, server.signers(&connection));
        }

        let delay = response
            .retry_after
            .unwrap_or(RETRY_DELAY)
            .min(RETRY_DELAY_MAX);
        print_step(format!(
            "the server is busy: retrying in {} s",
            delay.as_secs()
        ))?;
        sleep(delay).await;
    };

    let invalid = |detail: &str| DeviceCommandError::NoResponse {
        server: server.url.clone(),
        reason: format!("invalid response: {detail}"),
    };
    let decode = |encoded: &str| {
        let text = BASE64.decode(encoded).ok();
        text.and_then(|text| String::from_utf8(text).ok())
    };

    let certificate = decode(&registration.certificate.device_cert);
    let certificate = certificate.ok_or_else(|| invalid("there is no certificate"))?;
    let certificate_der = CertificateDer::from_pem_slice(certificate.as_bytes());
    let certificate_der =
        certificate_der.map_err(|_error| invalid("the certificate cannot be read"))?;
    if !key.matches(&certificate_der) {
        return Err(invalid("the certificate is for another key"));
    }
    let period = ValidityPeriod::from_certificate(&certificate_der)
        .map_err(|error| invalid(&error.to_string()))?;
    print_step(format!(
        "certificate: until {}",
        format_unix_time(period.not_after)
    ))?;
    output::print_warning(registration.certificate.warning.as_deref());

    let ca_chain = decode(&registration.certificate.ca_chain);
    let ca_chain = ca_chain.ok_or_else(|| invalid("there are no CA certificates"))?;
    let server_settings = ServerSettings::new(&server.url, server.uses_system_roots());
    let ca_chain = append_cas(ca_chain, &server_cas);
    let device_settings = DeviceSettings {
        config: registration.config,
        endpoints: registration.broker_endpoints,
    };
    folder.store(
        device,
        &server_settings,
        device_settings,
        &ca_chain,
        &certificate,
    )?;
    print_step(format!("stored: {}", folder.path().display()))
}

fn parse_response(response: &RawResponse) -> Result<RegistrationResponse, DeviceCommandError> {
    let refused = |detail: String| DeviceCommandError::Refused {
        status: response.status,
        detail,
    };
    if !(200..300).contains(&response.status) {
        let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let detail = problem.get("detail").or_else(|| problem.get("title"));
        let detail = detail.and_then(Value::as_str);
        let detail = detail.unwrap_or("the server rejected the request without a reason");
        return Err(refused(detail.to_owned()));
    }

    let parsed = serde_json::from_slice(&response.body);
    parsed.map_err(|error| refused(format!("this is not an Umbel server: {error}")))
}

/// Appends the server's CAs to a PEM bundle, unless it already has them.
fn append_cas(mut ca_chain: String, server_cas: &[CertificateDer<'static>]) -> String {
    let existing: Vec<_> = CertificateDer::pem_slice_iter(ca_chain.as_bytes())
        .filter_map(Result::ok)
        .collect();
    for ca in server_cas.iter().filter(|ca| !existing.contains(ca)) {
        ca_chain += &pem(ca);
    }
    ca_chain
}
