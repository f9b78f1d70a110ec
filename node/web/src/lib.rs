//! Questions to servers that the configuration names: bounded in time and in bytes, to the address that is named, and with no
//! redirects. Internal to Umbel.

mod connect;
mod tls;
pub mod webhook;

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, StatusCode, Uri,
    body::{Body, Bytes},
    header::RETRY_AFTER,
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

pub use self::tls::{TlsError, client_config};

/// A client for one purpose, whose requests have bodies of one type.
pub struct Web<B = Full<Bytes>> {
    client: Client<HttpsConnector<connect::Connector>, B>,
    allows_http: bool,
}

/// What an answer may cost.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Longest answer.
    pub bytes: usize,
    /// How long everything may take.
    pub time: Duration,
}

/// What a server said.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// How long it wants to be left alone, if it said that in seconds.
    pub retry_after: Option<Duration>,
    /// As much of the body as the bounds allow.
    pub body: Bytes,
    /// Whether there was more.
    pub is_cut: bool,
}

impl Answer {
    /// Whether the same request may do better later.
    pub fn is_transient(&self) -> bool {
        self.status.is_server_error() || [408, 429].contains(&self.status.as_u16())
    }
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// For people. It does not hold the address.
    pub detail: String,
    /// Whether the server may have got the request.
    pub was_sent: bool,
}

impl std::fmt::Display for Unanswered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Unanswered {}

impl Web {
    /// Trusts the system's authorities, unless there are others.
    pub fn new(roots: Option<RootCertStore>) -> Self {
        let roots = roots.unwrap_or_else(tls::system_roots);
        Self::with_tls(tls::builder(roots).with_no_client_auth())
    }

    /// Trusts the system's authorities, unless a PEM text has others.
    pub fn trusting(ca: Option<&str>) -> Result<Self, String> {
        let config = client_config(ca, None).map_err(|error| error.to_string())?;
        Ok(Self::with_tls(config))
    }

    /// Speaks this TLS; see [`client_config`].
    pub fn with_tls(config: ClientConfig) -> Self {
        Self::streaming(config)
    }
}

impl<B> Web<B>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// As [`Web::with_tls`], for bodies that need not be in memory as a whole.
    pub fn streaming(config: ClientConfig) -> Self {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(config)
            .https_or_http()
            .enable_http1()
            .wrap_connector(connect::Connector);
        Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            allows_http: false,
        }
    }

    /// Also speaks without TLS to other machines, because people said so.
    #[must_use]
    pub const fn allowing_http(mut self) -> Self {
        self.allows_http = true;
        self
    }

    /// Status and whole body of an answer, or why there is none.
    pub async fn ask(
        &self,
        request: Request<B>,
        bounds: Bounds,
    ) -> Result<(StatusCode, Bytes), String> {
        let answer = self.call(request, bounds).await;
        let answer = answer.map_err(|unanswered| unanswered.detail)?;
        if answer.is_cut {
            return Err("length limit exceeded".to_owned());
        }
        Ok((answer.status, answer.body))
    }

    /// An answer of which the status matters, and the body only explains.
    pub async fn call(&self, request: Request<B>, bounds: Bounds) -> Result<Answer, Unanswered> {
        let unanswered = |detail: String, was_sent| Unanswered { detail, was_sent };
        if !self.allows_http && !is_private(request.uri()) {
            let detail = "the URL must use https://, because others could read the traffic";
            return Err(unanswered(detail.to_owned(), false));
        }
        let answer = async {
            let response = self.client.request(request).await;
            let response =
                response.map_err(|error| unanswered(innermost(&error), !error.is_connect()))?;
            let (parts, mut frames) = response.into_parts();
            let mut body = Vec::new();
            while body.len() <= bounds.bytes
                && let Some(frame) = frames.frame().await
            {
                let frame = frame.map_err(|error| unanswered(innermost(&error), true))?;
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
            let is_cut = body.len() > bounds.bytes;
            body.truncate(bounds.bytes);
            let seconds = parts.headers.get(RETRY_AFTER);
            let seconds = seconds.and_then(|value| value.to_str().ok()?.trim().parse().ok());
            Ok(Answer {
                status: parts.status,
                retry_after: seconds.map(Duration::from_secs),
                body: body.into(),
                is_cut,
            })
        };
        let answer = timeout(bounds.time, answer).await;
        answer.unwrap_or_else(|_elapsed| Err(unanswered("no answer in time".to_owned(), true)))
    }
}

/// Whether what is sent there stays between the two.
pub fn is_private(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    let is_here = host == "localhost" || address.is_ok_and(|ip| ip.is_loopback());
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => is_here,
        Some(_) | None => false,
    }
}

/// The innermost cause says what people can act on.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
