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
        let is_new = matches!(args.command, ProvisionCommand::Register(_));
        let done = match DeviceDir::open(args.dir, is_new) {
            Ok(folder) => match args.command {
                ProvisionCommand::Register(asked) => register(&folder, &asked).await,
                ProvisionCommand::Renew(asked) => renew(&folder, &asked).await,
            },
            Err(trouble) => Err(trouble),
        };
        match done {
            Ok(()) => ExitCode::SUCCESS,
            Err(trouble) => {
                output::print_error(&trouble);
                ExitCode::from(trouble.exit_code())
            },
        }
    })
}

fn print_step(text: impl std::fmt::Display) -> Result<(), DeviceCommandError> {
    output::print_line(text).map_err(|error| DeviceCommandError::Output(format!("{error:#}")))
}

async fn register(folder: &DeviceDir, asked: &RegisterArgs) -> Result<(), DeviceCommandError> {
    let device = DeviceId::parse(&asked.device)
        .map_err(|error| DeviceCommandError::Usage(format!("`{}`: {error}", asked.device)))?;
    let now = clock::now();
    if let Some(held) = folder.certificate()? {
        if held.device != device {
            return Err(DeviceCommandError::Usage(format!(
                "{} is the folder of {}: choose another one with --dir",
                folder.path().display(),
                held.device
            )));
        }
        match folder.find_defect(&held) {
            Some(what) => print_step(format!("{what}: {device} is registered again"))?,
            None if now < held.period.expires_at() && !asked.again => {
                let end = format_unix_time(held.period.not_after);
                let again = "if its certificate was revoked, add --again";
                return print_step(format!(
                    "{device} is registered already, until {end}; {again}"
                ));
            },
            None => {},
        }
    }
    let facts = device_facts(asked)?;
    let trust = Trust::load(asked.ca.as_deref())?;
    let server = Server::new(&asked.server, trust, provisioning_credentials(asked)?)?;
    let key = folder.key(&device, asked.key_type)?;
    print_step(format!("key: {}", key.path().display()))?;
    request_certificate(folder, &server, (&device, &key), facts, asked.valid_for).await
}

async fn renew(folder: &DeviceDir, asked: &RenewArgs) -> Result<(), DeviceCommandError> {
    let Some(held) = folder.certificate()? else {
        return Err(DeviceCommandError::NotRegistered(folder.path().to_owned()));
    };
    if let Some(what) = folder.find_defect(&held) {
        return Err(DeviceCommandError::Incomplete(what));
    }
    let StoredCertificate {
        device,
        chain,
        period,
    } = held;
    let now = clock::now();
    if now >= period.expires_at() {
        return Err(DeviceCommandError::Expired {
            device: device.to_string(),
            end: format_unix_time(period.not_after),
        });
    }
    let due = period.renewal_due();
    if now < due && !asked.force {
        let (end, due) = (format_unix_time(period.not_after), due.rfc3339());
        return print_step(format!(
            "the certificate of {device} is valid until {end}, and renewal is due at {due}"
        ));
    }
    let home = folder.server_settings()?;
    let known = folder.ca_file(&home);
    let trust = Trust::load(asked.ca.as_deref().or(known.as_deref()))?;
    let key = folder.key(&device, KeyKind::default())?;
    let pass = ClientCredentials::Certificate(chain, load_key(key.path())?);
    let server = Server::new(&home.broker_url, trust, pass)?;
    request_certificate(
        folder,
        &server,
        (&device, &key),
        Map::new(),
        asked.valid_for,
    )
    .await
}

/// Loads the provisioning credentials: a bootstrap certificate or a token.
fn provisioning_credentials(asked: &RegisterArgs) -> Result<ClientCredentials, DeviceCommandError> {
    if let (Some(certificate), Some(key)) = (&asked.cert, &asked.key) {
        let unfit = |error: PkiError| DeviceCommandError::Usage(error.to_string());
        let chain = load_certificates(certificate).map_err(unfit)?;
        return Ok(ClientCredentials::Certificate(
            chain,
            load_key(key).map_err(unfit)?,
        ));
    }
    let token = asked.token.as_deref().map(str::trim);
    let token = token.filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| {
        let why = "no provisioning credentials: give the manufacturer's certificate with --cert \
                   and --key, or an API token that may change devices with --token";
        DeviceCommandError::Usage(why.to_owned())
    })?;
    Ok(ClientCredentials::Token(token.to_owned()))
}

/// Collects the device's attributes from `--facts` and the other options.
fn device_facts(asked: &RegisterArgs) -> Result<Map<String, Value>, DeviceCommandError> {
    let mut facts = match &asked.facts {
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
    if let Some(kind) = &asked.kind {
        facts.insert("device_type".to_owned(), json!(kind));
    }
    if asked.site.is_some() || asked.zone.is_some() {
        let place = json!({ "site_id": asked.site, "zone": asked.zone });
        facts.insert("location".to_owned(), place);
    }
    Ok(facts)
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
}

/// Requests a certificate for an existing key, and stores it with the CA chain and the
/// configuration.
async fn request_certificate(
    folder: &DeviceDir,
    server: &Server,
    (device, key): (&DeviceId, &DeviceKey),
    mut body: Map<String, Value>,
    validity: Option<Duration>,
) -> Result<(), DeviceCommandError> {
    body.insert("device_id".to_owned(), json!(device.as_str()));
    body.insert("csr".to_owned(), json!(key.create_csr()?));
    let body = Value::Object(body).to_string();
    let mut left = ATTEMPTS_MAX;
    let (given, signers) = loop {
        left -= 1;
        let mut connection = server.connect().await?;
        print_step(format!("connected: {}", server.url))?;
        let answer = server
            .register(&mut connection, body.clone(), validity)
            .await?;
        if !matches!(answer.status, 429 | 503) || left == 0 {
            break (parse_response(&answer)?, server.signers(&connection));
        }
        let wait = answer.wait.unwrap_or(RETRY_DELAY).min(RETRY_DELAY_MAX);
        print_step(format!(
            "the server is busy: retrying in {} s",
            wait.as_secs()
        ))?;
        sleep(wait).await;
    };
    let odd = |what: &str| DeviceCommandError::NoResponse {
        server: server.url.clone(),
        why: format!("invalid response: {what}"),
    };
    let text = |digits: &str| {
        let text = BASE64.decode(digits).ok();
        text.and_then(|text| String::from_utf8(text).ok())
    };
    let certificate = text(&given.certificate.device_cert);
    let certificate = certificate.ok_or_else(|| odd("there is no certificate"))?;
    let leaf = CertificateDer::from_pem_slice(certificate.as_bytes());
    let leaf = leaf.map_err(|_foreign| odd("the certificate cannot be read"))?;
    if !key.matches(&leaf) {
        return Err(odd("the certificate is for another key"));
    }
    let period =
        ValidityPeriod::from_certificate(&leaf).map_err(|error| odd(&error.to_string()))?;
    print_step(format!(
        "certificate: until {}",
        format_unix_time(period.not_after)
    ))?;
    let trusted = text(&given.certificate.ca_chain);
    let trusted = trusted.ok_or_else(|| odd("there are no CA certificates"))?;
    let home = ServerSettings::new(&server.url, server.uses_system_roots());
    let trusted = append_cas(trusted, &signers);
    let told = DeviceSettings {
        config: given.config,
        endpoints: given.broker_endpoints,
    };
    folder.store(device, (&home, told), &trusted, &certificate)?;
    print_step(format!("stored: {}", folder.path().display()))
}

fn parse_response(answer: &RawResponse) -> Result<RegistrationResponse, DeviceCommandError> {
    let refused = |detail: String| DeviceCommandError::Refused {
        status: answer.status,
        detail,
    };
    if !(200..300).contains(&answer.status) {
        let problem: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let detail = problem.get("detail").or_else(|| problem.get("title"));
        let detail = detail.and_then(Value::as_str);
        let detail = detail.unwrap_or("the server rejected the request without a reason");
        return Err(refused(detail.to_owned()));
    }
    let read = serde_json::from_slice(&answer.body);
    read.map_err(|error| refused(format!("this is not an Umbel server: {error}")))
}

/// Appends the server's CAs to a PEM bundle, unless it already has them.
fn append_cas(mut trusted: String, signers: &[CertificateDer<'static>]) -> String {
    let known: Vec<_> = CertificateDer::pem_slice_iter(trusted.as_bytes())
        .filter_map(Result::ok)
        .collect();
    for signer in signers.iter().filter(|signer| !known.contains(signer)) {
        trusted += &pem(signer);
    }
    trusted
}
