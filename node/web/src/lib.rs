//! HTTP client for configured servers. Requests have time and size limits, and do not follow
//! redirects. Internal to Umbel.

mod connect;
pub mod outbound;
mod tls;
pub mod webhook;

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, StatusCode, Uri,
    body::{Body, Bytes},
    header::{HeaderMap, RETRY_AFTER},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;
pub use umbel_pki::sigv4;

pub use self::tls::{TlsError, client_config};

/// An HTTP client with request bodies of type `B`.
pub struct WebClient<B = Full<Bytes>> {
    client: Client<HttpsConnector<connect::Connector>, B>,
    allows_http: bool,
}

/// Size and time limits of a request.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// Maximum size of the response body.
    pub body_bytes_max: usize,
    /// Timeout of the whole request.
    pub timeout: Duration,
}

/// A response with a buffered body.
#[derive(Clone, Debug)]
pub struct WebResponse {
    pub status: StatusCode,
    /// The `Retry-After` header, if it is given in seconds.
    pub retry_after: Option<Duration>,
    pub headers: HeaderMap,
    /// The body, truncated to the size limit.
    pub body: Bytes,
    /// The body was truncated.
    pub is_truncated: bool,
}

impl WebResponse {
    /// Returns the value of a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        self.status.is_server_error() || [408, 429].contains(&self.status.as_u16())
    }
}

/// A request that got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebError {
    /// Human-readable cause. Does not include the URL.
    pub detail: String,
    /// The server may have received the request.
    pub was_sent: bool,
}

impl std::fmt::Display for WebError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for WebError {}

impl WebClient {
    /// Creates a client that trusts `roots`, or by default the system's CAs.
    pub fn new(roots: Option<RootCertStore>) -> Self {
        let roots = roots.unwrap_or_else(tls::system_roots);
        Self::with_tls(tls::builder(roots).with_no_client_auth())
    }

    /// Creates a client that trusts the CAs in a PEM text, or by default the system's CAs.
    pub fn with_ca(ca: Option<&str>) -> Result<Self, String> {
        let config = client_config(ca, None).map_err(|error| error.to_string())?;
        Ok(Self::with_tls(config))
    }

    /// Creates a client with this TLS configuration. See [`client_config`].
    pub fn with_tls(config: ClientConfig) -> Self {
        Self::streaming(config)
    }
}

impl<B> WebClient<B>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    /// Like [`WebClient::with_tls`], for streaming request bodies.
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

    /// Allows plain HTTP to remote hosts, for users who opted in.
    #[must_use]
    pub const fn allowing_http(mut self) -> Self {
        self.allows_http = true;
        self
    }

    /// Returns the status and the complete body. Fails if the body exceeds the limit.
    pub async fn fetch(
        &self,
        request: Request<B>,
        limits: ResponseLimits,
    ) -> Result<(StatusCode, Bytes), String> {
        let response = self.call(request, limits).await;
        let response = response.map_err(|error| error.detail)?;
        if response.is_truncated {
            return Err("length limit exceeded".to_owned());
        }
        Ok((response.status, response.body))
    }

    /// Sends a request and truncates an oversized body, for callers that mainly need the status.
    pub async fn call(
        &self,
        request: Request<B>,
        limits: ResponseLimits,
    ) -> Result<WebResponse, WebError> {
        let web_error = |detail: String, was_sent| WebError { detail, was_sent };
        outbound::check().map_err(|reason| web_error(reason, false))?;
        if !self.allows_http && !is_secure_url(request.uri()) {
            let detail = "the URL must use https://, because others could read the traffic";
            return Err(web_error(detail.to_owned(), false));
        }

        let exchange = async {
            let response = self.client.request(request).await;
            let response =
                response.map_err(|error| web_error(root_cause(&error), !error.is_connect()))?;

            let (parts, mut frames) = response.into_parts();
            let mut body = Vec::new();
            while body.len() <= limits.body_bytes_max
                && let Some(frame) = frames.frame().await
            {
                let frame = frame.map_err(|error| web_error(root_cause(&error), true))?;
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
            let is_truncated = body.len() > limits.body_bytes_max;
            body.truncate(limits.body_bytes_max);

            let retry_after_seconds = parts.headers.get(RETRY_AFTER);
            let retry_after_seconds =
                retry_after_seconds.and_then(|value| value.to_str().ok()?.trim().parse().ok());

            Ok(WebResponse {
                status: parts.status,
                retry_after: retry_after_seconds.map(Duration::from_secs),
                headers: parts.headers,
                body: body.into(),
                is_truncated,
            })
        };

        let exchange = timeout(limits.timeout, exchange).await;
        exchange.unwrap_or_else(|_elapsed| Err(web_error("no answer in time".to_owned(), true)))
    }
}

/// Returns whether traffic to `uri` is safe from eavesdropping: it uses HTTPS or loopback.
pub fn is_secure_url(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    let is_loopback = host == "localhost" || address.is_ok_and(|ip| ip.is_loopback());
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => is_loopback,
        Some(_) | None => false,
    }
}

/// Returns the root cause, which is the most actionable message.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.last().map_or_default(ToString::to_string)
}
