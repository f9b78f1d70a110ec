//! A device's key, certificate and CA file. The key is generated on this machine and never sent.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use serde_json::{Value, json};
use umbel_core::{
    certificates::{KeyKind, LONG_VALIDITY, parse_validity},
    ids::DeviceId,
};
use umbel_pki::{
    CERTIFICATE_FILE, CertificateAuthority, DeviceKey, SigningRequest, write_certificate,
};

use crate::{
    clock,
    commands::{
        CommandOutput,
        client::Client,
        cluster::post,
        failure::CommandError,
        show::{Style, cell, text},
        table::pairs,
    },
    output::{error_chain, print_warning},
    ownership::{Reader, create_folder, grant_read},
    text_file,
};

/// Directory of the CA that the package creates. The node cannot read that CA's key, but root can.
const INSTALLED_CA: &str = "/etc/umbel";
const FILES: [&str; 3] = ["device.key", "device.pem", "ca.pem"];

/// Options of a new device certificate.
#[derive(Clone, Debug, Args)]
pub struct CredentialArgs {
    /// Directory for `device.key`, `device.pem` and `ca.pem`. Existing files are never replaced. Default: the device ID.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Key type: `p-256`, `p-384` or `rsa-2048`.
    #[arg(long, value_name = "KIND", default_value_t)]
    key_type: KeyKind,
    /// Sign with the CA in this directory. Default: the cluster signs. If a node on this machine cannot, the CA in /etc/umbel
    /// signs.
    #[arg(long, value_name = "DIR")]
    ca_dir: Option<PathBuf>,
    /// Validity of the certificate, such as `90d` or `10y`. Default: `provisioning.certificate_validity`, or 10y with a local CA.
    #[arg(long, value_name = "TIME", value_parser = parse_validity)]
    valid_for: Option<Duration>,
}

/// Returns the parameter `valid_for` only if it is set, because older nodes reject it.
pub(crate) fn validity_query(validity: Option<Duration>) -> Vec<(&'static str, String)> {
    validity
        .iter()
        .map(|validity| ("valid_for", format!("{}s", validity.as_secs())))
        .collect()
}

/// A key on disk that awaits its certificate. Dropping it unfinished deletes its files, so the command can run again.
pub(crate) struct Request {
    device: DeviceId,
    directory: PathBuf,
    csr: String,
    ca: Option<LocalCa>,
    validity: Option<Duration>,
    is_finished: bool,
}

struct LocalCa {
    signer: Box<CertificateAuthority>,
    pem: String,
    directory: PathBuf,
}

impl LocalCa {
    fn load(directory: &Path) -> Result<Self, CommandError> {
        Ok(Self {
            signer: Box::new(CertificateAuthority::load(directory).map_err(failed_at(directory))?),
            directory: directory.to_owned(),
            pem: text_file::read(directory.join(CERTIFICATE_FILE)).map_err(failed_at(directory))?,
        })
    }
}

fn failed_at<E: Into<anyhow::Error>>(path: &Path) -> impl Fn(E) -> CommandError {
    move |error| {
        CommandError::Incomplete(error_chain(
            &error.into().context(path.display().to_string()),
        ))
    }
}

impl Request {
    /// Does the local steps first, so that their failure changes nothing on the server.
    pub(crate) fn prepare(id: &str, args: CredentialArgs) -> Result<Self, CommandError> {
        let device = DeviceId::parse(id)
            .map_err(|error| CommandError::Usage(format!("invalid device ID `{id}`: {error}")))?;
        let directory = args.out.unwrap_or_else(|| id.into());
        let files = FILES.map(|name| directory.join(name));
        if let Some(file) = files.iter().find(|file| file.symlink_metadata().is_ok()) {
            return Err(CommandError::Usage(format!(
                "{} already exists: choose another directory with --out",
                file.display()
            )));
        }

        let ca = args.ca_dir.as_deref().map(LocalCa::load).transpose()?;
        create_folder(&directory).map_err(failed_at(&directory))?;
        let [key, ..] = &files;
        let csr = DeviceKey::load_or_create(key, &device, args.key_type)
            .and_then(|key| key.create_csr())
            .map_err(failed_at(key))?;
        grant_read(Reader::Owner, key).map_err(failed_at(key))?;

        Ok(Self {
            device,
            directory,
            csr,
            ca,
            validity: args.valid_for,
            is_finished: false,
        })
    }

    pub(crate) async fn issue(
        mut self,
        client: &Client,
        style: Style,
    ) -> Result<CommandOutput, CommandError> {
        let issued = Box::pin(self.sign(client)).await?;

        let files = FILES.map(|name| self.directory.join(name));
        let [_, certificate, ca] = &files;
        for (file, field) in [(certificate, "certificate"), (ca, "ca")] {
            let pem = issued.get(field).and_then(Value::as_str);
            let pem = pem.ok_or_else(|| {
                CommandError::Incomplete(format!("the server's response has no `{field}`"))
            })?;
            write_certificate(file, pem).map_err(failed_at(file))?;
            grant_read(Reader::Owner, file).map_err(failed_at(file))?;
        }
        self.is_finished = true;
        print_warning(issued.get("warning").and_then(Value::as_str));

        let [key, certificate, ca] = files.map(|file| file.display().to_string());
        let result = json!({
            "id": self.device.as_str(), "certificate_id": issued.get("id"), "expires_at": issued.get("expires_at"),
            "key_file": key, "certificate_file": certificate, "ca_file": ca, "mqtt": issued.get("mqtt"),
        });
        Ok(CommandOutput {
            stdout: style.render(&result, show),
            stderr: connection_hint(&result),
        })
    }

    async fn sign(&self, client: &Client) -> Result<Value, CommandError> {
        if let Some(ca) = &self.ca {
            return self.sign_locally(client, ca).await;
        }

        let path = ["api", "v1", "devices", self.device.as_str(), "certificates"];
        let mut body = validity_query(self.validity);
        body.push(("csr", self.csr.clone()));
        match post(client, &path, body.into_iter().collect::<Value>()).await {
            Err(CommandError::Refused {
                status: 409,
                detail,
            }) => {
                let installed_ca = client
                    .is_local()
                    .then(|| LocalCa::load(Path::new(INSTALLED_CA)));
                if let Some(Ok(ca)) = installed_ca {
                    return self.sign_locally(client, &ca).await;
                }
                let detail = format!(
                    "{detail}\nTo sign on this machine instead, add --ca-dir DIR, or use sudo on an installed node"
                );
                Err(CommandError::Refused {
                    status: 409,
                    detail,
                })
            },
            other => other,
        }
    }

    /// Also registers the certificate, so that it can be listed and revoked before its first use.
    async fn sign_locally(&self, client: &Client, ca: &LocalCa) -> Result<Value, CommandError> {
        let csr = SigningRequest::read(self.csr.as_bytes()).map_err(failed_at(&self.directory))?;
        let validity = self.validity.unwrap_or(LONG_VALIDITY);
        let signed = ca
            .signer
            .signer()
            .sign_device(&self.device, &csr, validity, clock::now());
        let pem = signed.map_err(failed_at(&self.directory))?.pem;

        let record = post(
            client,
            &["api", "v1", "certificates"],
            json!({ "pem": pem, "origin": "ca" }),
        )
        .await?;

        // The cluster names the issuer only if it trusts that CA.
        if record.get("issuer").is_none_or(Value::is_null) {
            let id = record.get("id").map_or_default(text);
            // Its key is deleted, so the record must not look usable.
            drop(
                post(
                    client,
                    &["api", "v1", "certificates", &id, "revoke"],
                    json!({}),
                )
                .await,
            );
            return Err(CommandError::Incomplete(format!(
                "the cluster does not trust the CA in {}: add it to `tls.ca`, or run `umbel ca import`",
                ca.directory.display()
            )));
        }

        print_warning(ca.signer.validity_warning(validity, clock::now()));
        Ok(
            json!({ "id": record.get("id"), "expires_at": record.get("not_after"), "certificate": pem, "ca": ca.pem }),
        )
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.is_finished {
            for name in FILES {
                drop(fs::remove_file(self.directory.join(name)));
            }
        }
    }
}

fn show(result: &Value, style: Style) -> String {
    let rows = [
        ("device", "id"),
        ("key", "key_file"),
        ("certificate", "certificate_file"),
        ("CA", "ca_file"),
        ("expires", "expires_at"),
    ];
    pairs(
        rows.map(|(label, field)| (label, cell(result, field)))
            .into(),
        style.is_colored,
    )
}

fn connection_hint(result: &Value) -> String {
    let mqtt = &result["mqtt"];
    if mqtt.is_null() {
        return String::new();
    }
    if mqtt["verified_by_ca"] == false {
        return "Another CA signed the server certificate. Give the device that CA instead of ca.pem.\n".to_owned();
    }

    let [host, port] = ["host", "port"].map(|field| shell_quote(&mqtt[field]));
    let [id, ca, certificate, key] =
        ["id", "ca_file", "certificate_file", "key_file"].map(|field| shell_quote(&result[field]));
    format!(
        "\nTo test the connection:\n  mosquitto_pub -h {host} -p {port} -i {id} --cafile {ca} --cert {certificate} --key {key} \
         -q 1 -t umbel/devices/{id}/telemetry -m '{{\"test\": 1}}'\n"
    )
}

fn shell_quote(value: &Value) -> String {
    let argument = text(value);
    if argument
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_-./:".contains(c))
    {
        argument
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}
