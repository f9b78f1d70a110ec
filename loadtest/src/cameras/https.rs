//! HTTPS client that behaves like a camera: TLS 1.2, server name verification, and one connection
//! per request.

use std::{net::SocketAddr, path::Path, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore,
    client::{Resumption, WantsClientCert},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    version::TLS12,
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use umbel_testbed::http::HttpResponse;

use crate::{
    client::{RESPONSE_TIMEOUT, Target},
    tls::provider,
};

/// A client that trusts one CA.
pub(super) struct Https(TlsConnector);

impl Https {
    pub(super) fn with_ca(ca: &Path) -> Result<Self> {
        let pem = std::fs::read(ca).with_context(|| format!("{} (--ca)", ca.display()))?;
        let mut config = builder(&pem)?.with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Sends a request and parses the JSON response. Any status other than 200 is an error.
    pub(super) async fn request(
        &self,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Value> {
        let parts = url
            .strip_prefix("https://")
            .and_then(|rest| rest.split_once('/'));
        let (server, path) = parts.with_context(|| format!("{url} is no address"))?;
        let (host, port) = server
            .rsplit_once(':')
            .with_context(|| format!("{server} has no port"))?;
        let (address, name) = resolve(host, port.parse()?).await?;

        let mut head =
            format!("{method} /{path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n");
        head.extend(
            headers
                .iter()
                .flat_map(|(name, value)| [*name, ": ", *value, "\r\n"]),
        );
        let head = format!("{head}Content-Length: {}\r\n\r\n", body.len());

        let exchange = async {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            let mut stream = self.0.connect(name, tcp).await?;
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(body).await?;
            stream.flush().await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.map(|_| response)
        };

        let response = timeout(RESPONSE_TIMEOUT, Box::pin(exchange)).await;
        let response = response
            .context("no answer in time")?
            .context(server.to_owned())?;
        let response = HttpResponse::parse(&response).context("no HTTP answer")?;
        ensure!(
            response.status == 200,
            "{}: {}",
            response.status,
            response.text()
        );
        Ok(response.json())
    }
}

/// Builds the MQTT target from a camera's configuration and credentials.
pub(super) async fn broker(configuration: &Value, credentials: &Value) -> Result<Target> {
    let read_pem = |name: &str| text(credentials, name).map(str::as_bytes);
    let certificate = CertificateDer::from_pem_slice(read_pem("/certificatePem")?)?;
    let key = PrivateKeyDer::from_pem_slice(read_pem("/privateKey")?)?;
    let config =
        builder(read_pem("/caCertificate")?)?.with_client_auth_cert(vec![certificate], key)?;
    let port = configuration.pointer("/mqtt/port").and_then(Value::as_u64);
    let port = u16::try_from(port.context("the answer has no /mqtt/port")?)?;
    let (address, name) = resolve(text(configuration, "/mqtt/broker")?, port).await?;
    let tls = Some((Arc::new(config), name));
    Ok(Target { address, tls })
}

/// Returns a required string field of a response.
pub(super) fn text<'a>(response: &'a Value, pointer: &str) -> Result<&'a str> {
    let value = response.pointer(pointer).and_then(Value::as_str);
    value.with_context(|| format!("the answer has no {pointer}"))
}

async fn resolve(host: &str, port: u16) -> Result<(SocketAddr, ServerName<'static>)> {
    let address = lookup_host((host, port)).await?.find(SocketAddr::is_ipv4);
    let address = address.with_context(|| format!("{host} has no IPv4 address"))?;
    Ok((address, host.to_owned().try_into()?))
}

fn builder(ca_pem: &[u8]) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem) {
        roots.add(certificate?)?;
    }
    let builder = ClientConfig::builder_with_provider(provider());
    Ok(builder
        .with_protocol_versions(&[&TLS12])?
        .with_root_certificates(roots))
}
