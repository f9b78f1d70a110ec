//! The CA and the server certificate of a new node.

use std::{net::IpAddr, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use rustls::pki_types::{CertificateDer, DnsName, pem::PemObject as _};
use serde_json::{Value, json};
use umbel_actors::ports::Clock as _;
use umbel_core::certificates::KeyKind;
use umbel_ctl::{
    commands::client::{Client, Method},
    output::{print_error, print_warning},
    ownership::{Reader, create_folder, grant_read},
};
use umbel_pki::{
    CERTIFICATE_FILE, CertificateAuthority, KEY_FILE, SERVER_VALIDITY, load_certificates,
    public_key, server_names, write_certificate,
};

use super::layout::{Layout, is_present};
use crate::{cli::InitArgs, clock::SystemClock};

const LOCAL_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];

/// Validates the host names, and returns them as a certificate lists them.
pub(super) fn names(hosts: &[String]) -> Result<Vec<String>> {
    let normalize = |host: &String| match host.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => Ok(ip.to_string()),
        Err(_) if DnsName::try_from(host.as_str()).is_ok() => {
            Ok(host.trim_end_matches('.').to_ascii_lowercase())
        },
        Ok(_) | Err(_) => bail!(
            "clients cannot connect to `{host}`: specify a DNS name or an IP address, without a scheme or a port"
        ),
    };
    hosts.iter().map(normalize).collect()
}

pub(super) fn create_missing(layout: &Layout, names: &[String], args: &InitArgs) -> Result<()> {
    let directory = &layout.directory;
    let certificate = directory.join("server.pem");
    let key = directory.join("server.key");
    check_key_type(&certificate, args)?;
    if args.ca_dir.is_none() {
        check_key_type(&directory.join(CERTIFICATE_FILE), args)?;
    }
    if is_present(&certificate) {
        check_names(&certificate, names)?;
        if !is_present(&directory.join(CERTIFICATE_FILE)) {
            open_ca(directory, args)?;
        }
        return Ok(());
    }

    let mut all_names = names.to_vec();
    let local_names = LOCAL_NAMES.into_iter().map(str::to_owned);
    all_names.extend(local_names.filter(|name| !names.contains(name)));
    let ca = open_ca(directory, args)?;
    let now = SystemClock::start().wall();
    if is_present(&key) {
        write_certificate(&certificate, &ca.sign_server_key(&all_names, &key, now)?)?;
    } else {
        ca.issue_server_with(&all_names, args.key_type.unwrap_or_default(), now)?
            .write(directory, "server")?;
    }
    print_warning(ca.validity_warning(SERVER_VALIDITY, now));
    grant_read(Reader::Server, &certificate)?;
    grant_read(Reader::Server, &key)?;
    check_key_type(&certificate, args)
}

fn check_key_type(certificate: &Path, args: &InitArgs) -> Result<()> {
    let Some(kind) = args.key_type.filter(|_| is_present(certificate)) else {
        return Ok(());
    };
    // The DER encoding of a public key has a different length for each type.
    let public_key_bytes = match kind {
        KeyKind::P256 => 91,
        KeyKind::P384 => 120,
        KeyKind::Rsa2048 => 294,
    };
    let chain = load_certificates(certificate)?;
    ensure!(
        chain
            .first()
            .is_some_and(|first| public_key(first).len() == public_key_bytes),
        "--key-type {kind} does not match {}: omit the flag, or move that file and its key away",
        certificate.display()
    );
    Ok(())
}

fn check_names(certificate: &Path, names: &[String]) -> Result<()> {
    let chain = load_certificates(certificate)?;
    let certificate_names = chain.first().map_or_default(server_names);
    for name in names {
        let wildcard = name
            .split_once('.')
            .map(|(_, parent)| format!("*.{parent}"));
        ensure!(
            certificate_names
                .iter()
                .any(|entry| entry.eq_ignore_ascii_case(name) || Some(entry) == wildcard.as_ref()),
            "{} is valid for {}, not for `{name}`: move it and server.key away to get a new certificate",
            certificate.display(),
            certificate_names.join(", ")
        );
    }
    Ok(())
}

/// Loads or creates the CA. A joining node gets only the certificate of the cluster's CA.
fn open_ca(directory: &Path, args: &InitArgs) -> Result<CertificateAuthority> {
    let certificate = directory.join(CERTIFICATE_FILE);
    let cluster_ca = args.ca_dir.as_deref().map(CertificateAuthority::load);
    let cluster_ca = cluster_ca
        .transpose()
        .context("--ca-dir must contain ca.pem and ca.key of the first node")?;
    if is_present(&certificate) {
        let Some(ca) = cluster_ca else {
            return Ok(CertificateAuthority::load(directory)?);
        };
        ensure!(
            load_certificates(&certificate)?.contains(&ca.signer().certificate().der),
            "{} is not the CA in --ca-dir: move that file away",
            certificate.display()
        );
        return Ok(ca);
    }

    create_folder(directory).with_context(|| directory.display().to_string())?;
    let ca = if let Some(ca) = cluster_ca {
        write_certificate(&certificate, ca.certificate())?;
        ca
    } else {
        let now = SystemClock::start().wall();
        let kind = args.key_type.unwrap_or_default();
        let ca = CertificateAuthority::create_long_lived(directory, "Umbel CA", kind, now)?;
        // Without a start there is no API to send the key to, so the node must import the file.
        let reader = if args.no_start {
            Reader::Server
        } else {
            Reader::Owner
        };
        grant_read(reader, &directory.join(KEY_FILE))?;
        ca
    };
    grant_read(Reader::Server, &certificate)?;
    Ok(ca)
}

/// Stores the CA in the catalog, unless a CA there signs for all devices already.
pub(super) async fn enable_issuing(
    client: &Client,
    layout: &Layout,
    args: &InitArgs,
) -> Result<()> {
    let path = ["api", "v1", "authorities"];
    let page = client.get(&path, &[("limit", "1000".to_owned())]).await?;
    let items = page.get("items").and_then(Value::as_array);
    let specs = items.into_iter().flatten().map(|item| &item["spec"]);
    let issuers: Vec<_> = specs.filter(|spec| signs_for_all(spec)).collect();
    if !issuers.is_empty() {
        return check_trust(&issuers, &layout.directory.join(CERTIFICATE_FILE));
    }
    if args.join.is_some() || !layout.directory.join(KEY_FILE).exists() {
        print_error(
            "warning: the cluster has no CA key and cannot issue certificates: run `umbel ca import NAME`",
        );
        return Ok(());
    }

    let ca = CertificateAuthority::load(&layout.directory)?;
    let signer = ca.signer();
    // With `signs_only`, `tls.ca` still determines which CAs are trusted.
    let spec =
        json!({ "certificate": signer.certificate().pem, "key": signer.key(), "signs_only": true });
    let body = json!({ "name": "default", "spec": spec }).to_string();
    Box::pin(client.send(Method::POST, &path, &[], Some(body), None))
        .await
        .context("the node runs, but cannot issue certificates: run `umbel ca import NAME`")?;
    Ok(())
}

fn signs_for_all(spec: &Value) -> bool {
    !spec["key"].is_null() && spec["site"].is_null() && spec["bootstrap"] != true
}

/// Fails if this node would reject the certificates that the cluster issues.
fn check_trust(issuers: &[&Value], ca_file: &Path) -> Result<()> {
    let trusted = load_certificates(ca_file)?;
    let is_trusted = |spec: &Value| {
        let text = spec["certificate"].as_str().unwrap_or_default();
        spec["signs_only"] != true
            || CertificateDer::from_pem_slice(text.as_bytes()).is_ok_and(|ca| trusted.contains(&ca))
    };
    ensure!(
        issuers.iter().copied().any(is_trusted),
        "the node runs, but {} is not the CA with which the cluster issues certificates: \
         move ca.pem, server.pem and server.key away, then run this command with the cluster's CA",
        ca_file.display()
    );
    Ok(())
}
