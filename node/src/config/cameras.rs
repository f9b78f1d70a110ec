//! `[cameras]`: the listener from which `hive-cam` cameras fetch their configuration and to which
//! they upload files.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use hyper::http::uri::Authority;
use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate};
use serde::{Deserialize, Serialize};
use umbel_services::cameras::CameraSettings;

use super::{
    ConfigError,
    raw::{Admission, Identity, ListenerKind, NodeRole, Raw},
    resolve::{invalid_value, positive},
    schema::{self, section},
    units::{Bind, Size, Span},
};

section!(
    /// The HTTPS listener for cameras of the `hive-cam` profile. It uses the certificate of `[tls]`. It gives the cameras' shared
    /// key to any client that names a camera accepted by `devices.admission`.
    Cameras {
        /// Listen address. Cameras expect port 80.
        bind: Bind = Bind(None),
        /// `host:port` at which cameras reach this listener. Default: the address in each camera's request.
        address: Option<String> = None,
        /// `host:port` at which cameras reach the MQTT broker. Default: the same host, and the port of the first TLS listener
        /// that accepts certificates.
        broker: Option<String> = None,
        /// CA certificate (PEM) that cameras receive to verify the server, if it is not in `tls.ca`.
        ca: Option<PathBuf> = None,
        /// Time server for the cameras.
        time_server: String = "pool.ntp.org".to_owned(),
        /// Disable TLS 1.3, which can fail with old firmware.
        tls12_only: bool = true,
        /// Maximum size of an upload, both as sent and unpacked.
        max_upload_size: Size = Size(64 << 20),
        /// Maximum number of concurrent uploads to this node. Further uploads get status 503.
        uploads_max: usize = 256,
        /// Timeout for a whole upload. An upload also fails after 30 s without data.
        upload_timeout: Span = Span(Duration::from_mins(10)),
    }
);

/// See `[cameras]`.
#[derive(Clone, Debug)]
pub struct CameraPort {
    pub bind: SocketAddr,
    /// The CA bundle that cameras should trust.
    pub ca: PathBuf,
    /// Whether TLS 1.3 is not offered.
    pub is_tls12_only: bool,
    /// The MQTT listener whose bound port is advertised to cameras. `None` if `settings` already
    /// has the port.
    pub listener_name: Option<String>,
    pub settings: CameraSettings,
}

/// Returns `None` if the listener is disabled. `[tls]` must have been validated first.
pub(super) fn resolve(raw: &Raw) -> Result<Option<CameraPort>, ConfigError> {
    let cameras = &raw.cameras;
    let (Some(bind), Some(ca)) = (cameras.bind.0, cameras.ca.as_ref().or(raw.tls.ca.as_ref()))
    else {
        return Ok(None);
    };
    umbel_pki::load_certificates(ca)
        .map_err(|error| invalid_value("cameras.ca", error.to_string()))?;

    let parse_address = |key, text: &Option<String>| {
        text.as_deref()
            .map(|text| parse_advertised_address(raw, key, text))
            .transpose()
    };
    let address = parse_address("cameras.address", &cameras.address)?;
    let broker = parse_address("cameras.broker", &cameras.broker)?;
    if address.is_none() && !bind.ip().is_unspecified() {
        parse_advertised_address(raw, "cameras.bind", &bind.to_string())?;
    }

    let listener = raw.listener.iter().find(|listener| {
        listener.kind == ListenerKind::Tls
            && [Identity::Certificate, Identity::SharedCertificate].contains(&listener.identity)
            && raw.cluster.roles.contains(&NodeRole::Gateway)
    });
    if broker.is_none() && listener.is_none() {
        let detail = "cameras need the MQTT address: set it here, or give this node a listener \
                      with kind = \"tls\" and identity = \"certificate\"";
        return Err(invalid_value("cameras.broker", detail));
    }

    Ok(Some(CameraPort {
        bind,
        ca: ca.clone(),
        is_tls12_only: cameras.tls12_only,
        listener_name: listener
            .filter(|_| broker.is_none())
            .map(|listener| listener.name.clone()),
        settings: CameraSettings {
            address: cameras.address.clone(),
            broker_port: broker.as_ref().map_or(0, |(_, port)| *port),
            broker: broker.map(|(host, _)| host),
            time_server: cameras.time_server.clone(),
            admits_all: raw.devices.admission == Admission::Open,
            upload_bytes_max: positive("cameras.max_upload_size", cameras.max_upload_size.0)?,
            uploads_max: positive("cameras.uploads_max", cameras.uploads_max)?,
            requests_per_address: raw.quotas.requests_per_caller,
            upload_timeout: positive("cameras.upload_timeout", cameras.upload_timeout.0)?,
        },
    }))
}

/// Parses an address advertised to cameras into host and port. Cameras disconnect silently if the
/// server certificate does not cover it.
fn parse_advertised_address(
    raw: &Raw,
    key: &str,
    text: &str,
) -> Result<(String, u16), ConfigError> {
    let invalid = || invalid_value(key, format!("`{text}` is not like 192.0.2.10:80"));
    let authority = text
        .parse::<Authority>()
        .ok()
        .filter(|_| !text.contains('@'));
    let authority = authority.ok_or_else(invalid)?;
    let host = authority.host().trim_matches(['[', ']']);
    let port = authority.port_u16();
    let (Ok(name), Some(port)) = (ServerName::try_from(host), port) else {
        return Err(invalid());
    };

    let chain = raw
        .tls
        .certificate
        .as_deref()
        .map(umbel_pki::load_certificates);
    let chain = chain.and_then(Result::ok).unwrap_or_default();
    let server_certificate = chain
        .first()
        .and_then(|server_certificate| ParsedCertificate::try_from(server_certificate).ok());
    // The broker may be another node with a different certificate.
    if key != "cameras.broker"
        && server_certificate.is_some_and(|server_certificate| {
            verify_server_name(&server_certificate, &name).is_err()
        })
    {
        let detail = format!(
            "`tls.certificate` is not valid for {host}, so no camera would trust it: `umbel ca server {host}` creates one"
        );
        return Err(invalid_value(key, detail));
    }
    Ok((host.to_owned(), port))
}
