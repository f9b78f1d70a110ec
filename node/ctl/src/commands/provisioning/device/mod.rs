//! `umbel device`: a new device gets its certificate and keeps it good, on the device itself or on the laptop of whoever
//! brings it in.
//!
//! A line for each step goes to standard output. Whatever ends the command, the next one goes on with the same key, and a server
//! knows a device by its key: there is one identity. Exit codes are those of `umbel ctl`.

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
use umbel_pki::{DeviceKey, Period, PkiError, load_certificates, load_key, pem, shown};

pub use self::args::{ProvisionArgs, ProvisionCommand, RegisterArgs, RenewArgs};
use self::{
    client::{Answer, Server, Shown, Trust},
    error::Trouble,
    folder::{Folder, Held, Home, Told},
};
use crate::{Exit, clock, output};

/// How often a busy server is asked.
const TRIES: u32 = 5;
/// The wait between, if it names none, and the longest that somebody beside a device is kept waiting.
const WAIT: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Runs one command.
pub fn run(args: ProvisionArgs) -> Exit<'static> {
    Box::pin(async move {
        let is_new = matches!(args.command, ProvisionCommand::Register(_));
        let done = match Folder::open(args.dir, is_new) {
            Ok(folder) => match args.command {
                ProvisionCommand::Register(asked) => register(&folder, &asked).await,
                ProvisionCommand::Renew(asked) => renew(&folder, &asked).await,
            },
            Err(trouble) => Err(trouble),
        };
        match done {
            Ok(()) => ExitCode::SUCCESS,
            Err(trouble) => {
                output::complain(&trouble);
                ExitCode::from(trouble.exit_code())
            },
        }
    })
}

fn say(text: impl std::fmt::Display) -> Result<(), Trouble> {
    output::say(text).map_err(|error| Trouble::Output(format!("{error:#}")))
}

async fn register(folder: &Folder, asked: &RegisterArgs) -> Result<(), Trouble> {
    let device = DeviceId::parse(&asked.device)
        .map_err(|error| Trouble::Usage(format!("`{}`: {error}", asked.device)))?;
    let now = clock::now();
    if let Some(held) = folder.certificate()? {
        if held.device != device {
            return Err(Trouble::Usage(format!(
                "{} is the folder of {}: choose another one with --dir",
                folder.path().display(),
                held.device
            )));
        }
        match folder.lacks(&held) {
            Some(what) => say(format!("{what}: {device} is registered again"))?,
            None if now < held.period.end() && !asked.again => {
                let end = shown(held.period.not_after);
                let again = "if its certificate was revoked, add --again";
                return say(format!(
                    "{device} is registered already, until {end}; {again}"
                ));
            },
            None => {},
        }
    }
    let facts = facts(asked)?;
    let trust = Trust::of(asked.ca.as_deref())?;
    let server = Server::new(&asked.server, trust, pass(asked)?)?;
    let key = folder.key(&device, asked.key_type)?;
    say(format!("key: {}", key.path().display()))?;
    bring(folder, &server, (&device, &key), facts).await
}

async fn renew(folder: &Folder, asked: &RenewArgs) -> Result<(), Trouble> {
    let Some(held) = folder.certificate()? else {
        return Err(Trouble::Nobody(folder.path().to_owned()));
    };
    if let Some(what) = folder.lacks(&held) {
        return Err(Trouble::Incomplete(what));
    }
    let Held {
        device,
        chain,
        period,
    } = held;
    let now = clock::now();
    if now >= period.end() {
        return Err(Trouble::Ended {
            device: device.to_string(),
            end: shown(period.not_after),
        });
    }
    let due = period.renewal_due();
    if now < due && !asked.force {
        let (end, due) = (shown(period.not_after), due.rfc3339());
        return say(format!(
            "the certificate of {device} is valid until {end}, and renewal is due at {due}"
        ));
    }
    let home = folder.home()?;
    let known = folder.authorities(&home);
    let trust = Trust::of(asked.ca.as_deref().or(known.as_deref()))?;
    let key = folder.key(&device, KeyKind::default())?;
    let pass = Shown::Certificate(chain, load_key(key.path())?);
    let server = Server::new(&home.broker_url, trust, pass)?;
    bring(folder, &server, (&device, &key), Map::new()).await
}

/// What lets a new device in.
fn pass(asked: &RegisterArgs) -> Result<Shown, Trouble> {
    if let (Some(certificate), Some(key)) = (&asked.cert, &asked.key) {
        let unfit = |error: PkiError| Trouble::Usage(error.to_string());
        let chain = load_certificates(certificate).map_err(unfit)?;
        return Ok(Shown::Certificate(chain, load_key(key).map_err(unfit)?));
    }
    let token = asked.token.as_deref().map(str::trim);
    let token = token.filter(|token| !token.is_empty());
    let token = token.ok_or_else(|| {
        let why = "no provisioning credentials: give the manufacturer's certificate with --cert \
                   and --key, or an API token that may change devices with --token";
        Trouble::Usage(why.to_owned())
    })?;
    Ok(Shown::Token(token.to_owned()))
}

/// What a device says of itself.
fn facts(asked: &RegisterArgs) -> Result<Map<String, Value>, Trouble> {
    let mut facts = match &asked.facts {
        None => Map::new(),
        Some(path) => {
            let text = std::fs::read(path)
                .map_err(|error| Trouble::Usage(format!("{}: {error}", path.display())))?;
            serde_json::from_slice(&text)
                .map_err(|error| Trouble::Usage(format!("{}: {error}", path.display())))?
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

/// What a server gives a device.
#[derive(Deserialize)]
struct Given {
    certificate: Papers,
    /// What it is to run.
    #[serde(default)]
    config: BTreeMap<String, Box<RawValue>>,
    /// Where it goes from here.
    broker_endpoints: Box<RawValue>,
}

/// Certificates: PEM, in base64.
#[derive(Deserialize)]
struct Papers {
    device_cert: String,
    ca_chain: String,
}

/// Gets a certificate for a key that is there, and stores all that comes with it.
async fn bring(
    folder: &Folder,
    server: &Server,
    (device, key): (&DeviceId, &DeviceKey),
    mut body: Map<String, Value>,
) -> Result<(), Trouble> {
    body.insert("device_id".to_owned(), json!(device.as_str()));
    body.insert("csr".to_owned(), json!(key.request()?));
    let body = Value::Object(body).to_string();
    let mut left = TRIES;
    let (given, signers) = loop {
        left -= 1;
        let mut connection = server.connect().await?;
        say(format!("connected: {}", server.url))?;
        let answer = server.register(&mut connection, body.clone()).await?;
        if !matches!(answer.status, 429 | 503) || left == 0 {
            break (read(&answer)?, server.signers(&connection));
        }
        let wait = answer.wait.unwrap_or(WAIT).min(WAIT_MAX);
        say(format!(
            "the server is busy: retrying in {} s",
            wait.as_secs()
        ))?;
        sleep(wait).await;
    };
    let odd = |what: &str| Trouble::Silent {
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
    if !key.fits(&leaf) {
        return Err(odd("the certificate is for another key"));
    }
    let period = Period::of(&leaf).map_err(|error| odd(&error.to_string()))?;
    say(format!("certificate: until {}", shown(period.not_after)))?;
    let trusted = text(&given.certificate.ca_chain);
    let trusted = trusted.ok_or_else(|| odd("there are no CA certificates"))?;
    let home = Home::new(&server.url, server.is_known_to_system());
    let trusted = with(trusted, &signers);
    let told = Told {
        config: given.config,
        endpoints: given.broker_endpoints,
    };
    folder.store(device, (&home, told), &trusted, &certificate)?;
    say(format!("stored: {}", folder.path().display()))
}

fn read(answer: &Answer) -> Result<Given, Trouble> {
    let refused = |detail: String| Trouble::Refused {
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

/// Authorities, and those that the server needs beside them.
fn with(mut trusted: String, signers: &[CertificateDer<'static>]) -> String {
    let known: Vec<_> = CertificateDer::pem_slice_iter(trusted.as_bytes())
        .filter_map(Result::ok)
        .collect();
    for signer in signers.iter().filter(|signer| !known.contains(signer)) {
        trusted += &pem(signer);
    }
    trusted
}
