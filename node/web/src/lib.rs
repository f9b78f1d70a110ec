//! Questions to servers that the configuration names: bounded in time and in bytes, to the address that is named, and with no
//! redirects. Internal to Umbel.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, Uri, body::Bytes};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// A client for one purpose.
pub struct Web(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

/// What an answer may cost.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Longest answer.
    pub bytes: usize,
    /// How long everything may take.
    pub time: Duration,
}

impl Web {
    /// Trusts the system's authorities, unless there are others.
    pub fn new(roots: Option<RootCertStore>) -> Self {
        let roots = roots.unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        });
        let config = ClientConfig::builder_with_provider(umbel_pki::provider())
            .with_safe_default_protocol_versions()
            .expect("our cryptography is for these versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(CONNECT_WITHIN));
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(config)
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        Self(Client::builder(TokioExecutor::new()).build(connector))
    }

    /// Status and body of an answer, or why there is none.
    pub async fn ask(
        &self,
        request: Request<Full<Bytes>>,
        bounds: Bounds,
    ) -> Result<(StatusCode, Bytes), String> {
        if !is_private(request.uri()) {
            return Err("others could listen: it has no https://".to_owned());
        }
        let answer = async {
            let response = self.0.request(request).await;
            let response = response.map_err(|error| innermost(&error))?;
            let (parts, body) = response.into_parts();
            let body = Limited::new(body, bounds.bytes).collect().await;
            let body = body.map_err(|error| innermost(error.as_ref()))?;
            Ok::<_, String>((parts.status, body.to_bytes()))
        };
        let answer = timeout(bounds.time, answer).await;
        answer.unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()))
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
