//! Sends the registration request in separate steps, so that an error names the step that failed.

use std::{error::Error, io, path::Path, sync::Arc, time::Duration};

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Uri, body::Bytes, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use rustls::{
    CertificateError, ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
};
use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use umbel_pki::load_certificates;

use super::error::DeviceCommandError;
use crate::clock;

/// Generous, because mobile networks add seconds of latency.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer than the server's own response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);
/// Time to wait for a broken connection to report its error.
const CLOSE_ERROR_TIMEOUT: Duration = Duration::from_secs(1);
/// A configuration is at most as large as a shadow.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Trust anchors for the server certificate.
#[derive(Clone, Debug)]
pub(super) enum Trust {
    /// The given CAs.
    Custom(Vec<CertificateDer<'static>>),
    /// The system roots.
    System,
}

impl Trust {
    /// Loads the CAs of a file. Without a file, uses the system roots.
    pub(super) fn load(ca: Option<&Path>) -> Result<Self, DeviceCommandError> {
        let custom_cas = ca.map(load_certificates).transpose()?;
        Ok(custom_cas.map_or(Self::System, Self::Custom))
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match self {
            Self::Custom(cas) => cas.clone(),
            Self::System => rustls_native_certs::load_native_certs().certs,
        });
        roots
    }
}

pub(super) enum ClientCredentials {
    /// A client certificate chain and its key.
    Certificate(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>),
    Token(String),
}

/// A registration server, with the TLS settings and credentials for it.
pub(super) struct Server {
    /// The URL as the user wrote it.
    pub(super) url: String,
    host: String,
    port: u16,
    trust: Trust,
    tls: Arc<ClientConfig>,
    token: Option<String>,
}

pub(super) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// The server's certificate chain, leaf first.
    server_chain: Vec<CertificateDer<'static>>,
    /// The task that drives the connection.
    task: JoinHandle<hyper::Result<()>>,
}

pub(super) struct RawResponse {
    pub(super) status: u16,
    /// Value of the `Retry-After` header.
    pub(super) retry_after: Option<Duration>,
    pub(super) body: Bytes,
}

impl Server {
    /// Validates the URL and builds the TLS configuration.
    pub(super) fn new(
        url: &str,
        trust: Trust,
        credentials: ClientCredentials,
    ) -> Result<Self, DeviceCommandError> {
        let url = url.trim_end_matches('/');
        let invalid_url =
            || DeviceCommandError::Usage(format!("--server {url}: must be https://HOST:PORT"));
        let uri: Uri = url.parse().map_err(|_error| invalid_url())?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        if uri.scheme_str() != Some("https") || host.is_empty() || uri.path().len() > 1 {
            return Err(invalid_url());
        }

        let tls_error = |error: rustls::Error| {
            DeviceCommandError::Usage(format!(
                "the certificate cannot be used with this key: {error}"
            ))
        };
        let config = ClientConfig::builder_with_provider(umbel_pki::provider())
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .with_root_certificates(trust.roots());
        let (tls, token) = match credentials {
            ClientCredentials::Certificate(chain, key) => (
                config
                    .with_client_auth_cert(chain, key)
                    .map_err(tls_error)?,
                None,
            ),
            ClientCredentials::Token(token) => (config.with_no_client_auth(), Some(token)),
        };

        Ok(Self {
            host: host.to_owned(),
            port: uri.port_u16().unwrap_or(443),
            url: url.to_owned(),
            trust,
            tls: Arc::new(tls),
            token,
        })
    }

    /// Resolves the host, connects and verifies the server certificate.
    pub(super) async fn connect(&self) -> Result<Connection, DeviceCommandError> {
        let result = timeout(CONNECT_TIMEOUT, self.dial()).await;
        let timeout_error = |_elapsed| self.connect_error(&"no answer in time");
        result.map_err(timeout_error)?
    }

    async fn dial(&self) -> Result<Connection, DeviceCommandError> {
        let addresses = lookup_host((self.host.as_str(), self.port)).await;
        let addresses: Vec<_> = addresses
            .map_err(|error| self.resolve_error(&error))?
            .collect();
        let stream = TcpStream::connect(addresses.as_slice()).await;
        let stream = stream.map_err(|error| self.connect_error(&error))?;

        let name = ServerName::try_from(self.host.clone());
        let name = name.map_err(|error| self.resolve_error(&error))?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(name, stream).await;
        let stream = stream.map_err(|error| self.classify_error(&error))?;
        let server_chain = stream.get_ref().1.peer_certificates();
        let server_chain = server_chain.unwrap_or_default().to_vec();

        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| self.classify_error(&error))?;
        Ok(Connection {
            sender,
            server_chain,
            task: tokio::spawn(connection),
        })
    }

    /// Sends the registration request.
    pub(super) async fn register(
        &self,
        connection: &mut Connection,
        body: String,
        validity: Option<Duration>,
    ) -> Result<RawResponse, DeviceCommandError> {
        let host = self.url.trim_start_matches("https://");
        let query =
            validity.map_or_default(|validity| format!("?valid_for={}s", validity.as_secs()));
        let mut request = Request::post(format!("/api/v1/devices/register{query}"))
            .header(header::HOST, host)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(Bytes::from(body)));
        let request =
            request.map_err(|error| DeviceCommandError::Usage(format!("--token: {error}")))?;

        let exchange = async {
            let response = match connection.sender.send_request(request).await {
                Ok(response) => response,
                Err(error) => {
                    return Err(self
                        .classify_request_error(&mut connection.task, &error)
                        .await);
                },
            };

            let retry_after = response.headers().get(header::RETRY_AFTER);
            let retry_after =
                retry_after.and_then(|retry_after| retry_after.to_str().ok()?.parse().ok());
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
            let body = body.await.map_err(|error| self.classify_error(&*error))?;
            Ok::<_, DeviceCommandError>(RawResponse {
                status,
                retry_after: retry_after.map(Duration::from_secs),
                body: body.to_bytes(),
            })
        };

        let result = timeout(RESPONSE_TIMEOUT, exchange).await;
        result.map_err(|_elapsed| self.no_response(&"no answer in time"))?
    }

    /// Returns the given CAs that signed a certificate in the server's chain.
    pub(super) fn signers(&self, connection: &Connection) -> Vec<CertificateDer<'static>> {
        let Trust::Custom(cas) = &self.trust else {
            return Vec::new();
        };
        let has_signed = |ca: &&CertificateDer<'static>| {
            let mut presented = connection.server_chain.iter();
            presented.any(|presented| umbel_pki::has_signed(ca, presented))
        };
        cas.iter().filter(has_signed).cloned().collect()
    }

    /// Returns whether the server is verified with the system roots.
    pub(super) const fn uses_system_roots(&self) -> bool {
        matches!(self.trust, Trust::System)
    }

    fn resolve_error(&self, reason: &dyn std::fmt::Display) -> DeviceCommandError {
        DeviceCommandError::Resolve {
            host: self.host.clone(),
            reason: reason.to_string(),
        }
    }

    fn connect_error(&self, reason: &dyn std::fmt::Display) -> DeviceCommandError {
        DeviceCommandError::Connect {
            server: self.url.clone(),
            reason: reason.to_string(),
        }
    }

    fn no_response(&self, reason: &dyn std::fmt::Display) -> DeviceCommandError {
        DeviceCommandError::NoResponse {
            server: self.url.clone(),
            reason: reason.to_string(),
        }
    }

    /// Classifies a request error. The server rejects a client certificate after the handshake, and
    /// the alert may reach only the connection task.
    async fn classify_request_error(
        &self,
        task: &mut JoinHandle<hyper::Result<()>>,
        error: &hyper::Error,
    ) -> DeviceCommandError {
        if find_tls_error(error).is_none()
            && let Ok(Ok(Err(task))) = timeout(CLOSE_ERROR_TIMEOUT, task).await
            && find_tls_error(&task).is_some()
        {
            return self.classify_error(&task);
        }
        self.classify_error(error)
    }

    /// Classifies a connection error.
    fn classify_error(&self, error: &(dyn Error + 'static)) -> DeviceCommandError {
        let server = self.url.clone();
        let Some(cause) = find_tls_error(error) else {
            return self.no_response(&root_cause(error));
        };
        if let rustls::Error::AlertReceived(alert) = cause
            && self.token.is_none()
        {
            let reason = format!("{alert:?}");
            return DeviceCommandError::ClientCertificateRejected { server, reason };
        }

        let rustls::Error::InvalidCertificate(certificate_error) = cause else {
            return self.connect_error(cause);
        };
        let is_name_mismatch = matches!(
            certificate_error,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        );
        let is_outside_validity = matches!(
            certificate_error,
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        );

        // `BadSignature` can mean that a different CA with the same name signed the certificate.
        if matches!(
            certificate_error,
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        ) {
            DeviceCommandError::Untrusted(server)
        } else if is_name_mismatch {
            DeviceCommandError::HostnameMismatch(server)
        } else if is_outside_validity {
            let now = clock::now().rfc3339();
            DeviceCommandError::ServerCertificateValidity { server, now }
        } else {
            self.connect_error(cause)
        }
    }
}

/// Finds a rustls error in the source chain.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(cause) = next {
        let inner = cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        let tls_error = cause.downcast_ref();
        let tls_error = tls_error.or_else(|| inner.and_then(|inner| inner.downcast_ref()));
        if tls_error.is_some() {
            return tls_error;
        }
        next = cause.source();
    }
    None
}

/// Returns the innermost error, which users can act on.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
