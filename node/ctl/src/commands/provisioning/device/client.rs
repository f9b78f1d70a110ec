//! One request to the server of a device, step by step: whoever stands beside the device hears which one failed.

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

use super::error::Trouble;
use crate::clock;

/// How long a connection may take: mobile networks have seconds of their own.
const CONNECT_WITHIN: Duration = Duration::from_secs(15);
/// How long an answer may take: longer than the server takes at most.
const ANSWER_WITHIN: Duration = Duration::from_secs(35);
/// How long a connection that broke may take to say why.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(1);
/// A configuration has as much as a shadow at most.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Whom a device believes that it is the server.
#[derive(Clone, Debug)]
pub(super) enum Trust {
    /// Whoever has a certificate of these.
    These(Vec<CertificateDer<'static>>),
    /// Whoever everybody believes.
    System,
}

impl Trust {
    /// The authorities of a file, or those of the system.
    pub(super) fn of(ca: Option<&Path>) -> Result<Self, Trouble> {
        let named = ca.map(load_certificates).transpose()?;
        Ok(named.map_or(Self::System, Self::These))
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match self {
            Self::These(all) => all.clone(),
            Self::System => rustls_native_certs::load_native_certs().certs,
        });
        roots
    }
}

/// What a device shows.
pub(super) enum Shown {
    /// A certificate, and what leads from it to its authority.
    Certificate(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>),
    /// A token.
    Token(String),
}

/// A server that can be asked.
pub(super) struct Server {
    /// Its address, as people write it.
    pub(super) url: String,
    host: String,
    port: u16,
    trust: Trust,
    tls: Arc<ClientConfig>,
    token: Option<String>,
}

/// A connection to it.
pub(super) struct Connection {
    asking: http1::SendRequest<Full<Bytes>>,
    /// What it showed, leaf first.
    shown: Vec<CertificateDer<'static>>,
    /// How it ends.
    end: JoinHandle<hyper::Result<()>>,
}

/// What it answered.
pub(super) struct Answer {
    pub(super) status: u16,
    /// When to ask again, if it says so.
    pub(super) wait: Option<Duration>,
    pub(super) body: Bytes,
}

impl Server {
    /// The one at this address, before whom something is shown.
    pub(super) fn new(url: &str, trust: Trust, shown: Shown) -> Result<Self, Trouble> {
        let url = url.trim_end_matches('/');
        let wrong = || Trouble::Usage(format!("--server {url}: must be https://HOST:PORT"));
        let uri: Uri = url.parse().map_err(|_odd| wrong())?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        if uri.scheme_str() != Some("https") || host.is_empty() || uri.path().len() > 1 {
            return Err(wrong());
        }
        let unfit = |error: rustls::Error| {
            Trouble::Usage(format!(
                "the certificate cannot be used with this key: {error}"
            ))
        };
        let config = ClientConfig::builder_with_provider(umbel_pki::provider())
            .with_safe_default_protocol_versions()
            .map_err(unfit)?
            .with_root_certificates(trust.roots());
        let (tls, token) = match shown {
            Shown::Certificate(chain, key) => (
                config.with_client_auth_cert(chain, key).map_err(unfit)?,
                None,
            ),
            Shown::Token(token) => (config.with_no_client_auth(), Some(token)),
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

    /// Finds it, and sees that it is the one.
    pub(super) async fn connect(&self) -> Result<Connection, Trouble> {
        let connecting = timeout(CONNECT_WITHIN, self.dial()).await;
        let late = |_elapsed| self.unreached(&"no answer in time");
        connecting.map_err(late)?
    }

    async fn dial(&self) -> Result<Connection, Trouble> {
        let found = lookup_host((self.host.as_str(), self.port)).await;
        let found: Vec<_> = found.map_err(|error| self.nameless(&error))?.collect();
        let stream = TcpStream::connect(found.as_slice()).await;
        let stream = stream.map_err(|error| self.unreached(&error))?;
        let name = ServerName::try_from(self.host.clone());
        let name = name.map_err(|error| self.nameless(&error))?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(name, stream).await;
        let stream = stream.map_err(|error| self.failed(&error))?;
        let shown = stream.get_ref().1.peer_certificates();
        let shown = shown.unwrap_or_default().to_vec();
        let connected = http1::handshake(TokioIo::new(stream)).await;
        let (asking, connection) = connected.map_err(|error| self.failed(&error))?;
        Ok(Connection {
            asking,
            shown,
            end: tokio::spawn(connection),
        })
    }

    /// Has a device registered.
    pub(super) async fn register(
        &self,
        connection: &mut Connection,
        body: String,
    ) -> Result<Answer, Trouble> {
        let host = self.url.trim_start_matches("https://");
        let mut request = Request::post("/api/v1/devices/register")
            .header(header::HOST, host)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(Bytes::from(body)));
        let request = request.map_err(|error| Trouble::Usage(format!("--token: {error}")))?;
        let asking = async {
            let answer = match connection.asking.send_request(request).await {
                Ok(answer) => answer,
                Err(error) => return Err(self.broken(&mut connection.end, &error).await),
            };
            let wait = answer.headers().get(header::RETRY_AFTER);
            let wait = wait.and_then(|wait| wait.to_str().ok()?.parse().ok());
            let status = answer.status().as_u16();
            let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect();
            let body = body.await.map_err(|error| self.failed(&*error))?;
            Ok::<_, Trouble>(Answer {
                status,
                wait: wait.map(Duration::from_secs),
                body: body.to_bytes(),
            })
        };
        let answered = timeout(ANSWER_WITHIN, asking).await;
        answered.map_err(|_elapsed| self.silent(&"no answer in time"))?
    }

    /// Of the authorities that were named, those that the server's certificate needs.
    pub(super) fn signers(&self, connection: &Connection) -> Vec<CertificateDer<'static>> {
        let Trust::These(all) = &self.trust else {
            return Vec::new();
        };
        let has_signed = |one: &&CertificateDer<'static>| {
            let mut shown = connection.shown.iter();
            shown.any(|shown| umbel_pki::has_signed(one, shown))
        };
        all.iter().filter(has_signed).cloned().collect()
    }

    /// Whether everybody believes the server, as far as the device knows.
    pub(super) const fn is_known_to_system(&self) -> bool {
        matches!(self.trust, Trust::System)
    }

    fn nameless(&self, why: &dyn std::fmt::Display) -> Trouble {
        Trouble::Nameless {
            host: self.host.clone(),
            why: why.to_string(),
        }
    }

    fn unreached(&self, why: &dyn std::fmt::Display) -> Trouble {
        Trouble::Unreached {
            server: self.url.clone(),
            why: why.to_string(),
        }
    }

    fn silent(&self, why: &dyn std::fmt::Display) -> Trouble {
        Trouble::Silent {
            server: self.url.clone(),
            why: why.to_string(),
        }
    }

    /// What a request failed of. That the server refuses a certificate comes after the handshake, and may be told to the
    /// connection only.
    async fn broken(
        &self,
        end: &mut JoinHandle<hyper::Result<()>>,
        error: &hyper::Error,
    ) -> Trouble {
        if of_tls(error).is_none()
            && let Ok(Ok(Err(end))) = timeout(LAST_WORDS_WITHIN, end).await
            && of_tls(&end).is_some()
        {
            return self.failed(&end);
        }
        self.failed(error)
    }

    /// What a connection failed of.
    fn failed(&self, error: &(dyn Error + 'static)) -> Trouble {
        let server = self.url.clone();
        let Some(cause) = of_tls(error) else {
            return self.silent(&innermost(error));
        };
        if let rustls::Error::AlertReceived(alert) = cause
            && self.token.is_none()
        {
            let why = format!("{alert:?}");
            return Trouble::Shut { server, why };
        }
        let rustls::Error::InvalidCertificate(wrong) = cause else {
            return self.unreached(cause);
        };
        let is_elsewhere = matches!(
            wrong,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        );
        let is_of_another_time = matches!(
            wrong,
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        );
        // An authority of the same name may have signed it, but not this one.
        if matches!(
            wrong,
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        ) {
            Trouble::Untrusted(server)
        } else if is_elsewhere {
            Trouble::OtherName(server)
        } else if is_of_another_time {
            let now = clock::now().rfc3339();
            Trouble::Time { server, now }
        } else {
            self.unreached(cause)
        }
    }
}

/// What rustls said, if it was asked.
fn of_tls<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(cause) = next {
        let inner = cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        let found = cause.downcast_ref();
        let found = found.or_else(|| inner.and_then(|inner| inner.downcast_ref()));
        if found.is_some() {
            return found;
        }
        next = cause.source();
    }
    None
}

/// The innermost cause says what people can act on.
fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
