//! HTTP POST requests. Errors never include the URL or the response body, which may contain
//! secrets.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request,
    header::{CONTENT_TYPE, USER_AGENT},
};
use tokio::task::spawn_blocking;
use umbel_core::alerts::{DeliveryError, Endpoint};
use umbel_web::{ResponseLimits, WebClient, WebResponse};

pub(crate) const JSON: &str = "application/json";
const RESPONSE_BYTES_MAX: usize = 16 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Posts JSON to the endpoint's URL with `path` appended.
pub(crate) async fn post(
    endpoint: &Endpoint,
    path: &str,
    headers: &[(&str, String)],
    body: String,
) -> Result<WebResponse, DeliveryError> {
    let url = format!("{}{path}", endpoint.url);
    let request = request(&url, JSON, headers, body.into())?;
    send(&client(endpoint).await?, request, REQUEST_TIMEOUT).await
}

pub(crate) fn request(
    url: &str,
    content_type: &str,
    headers: &[(&str, String)],
    body: Bytes,
) -> Result<Request<Full<Bytes>>, DeliveryError> {
    let mut request = Request::post(url)
        .header(CONTENT_TYPE, content_type)
        .header(USER_AGENT, concat!("umbel/", env!("CARGO_PKG_VERSION")));
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(Full::from(body));
    request.map_err(|error| DeliveryError::permanent(error.to_string()))
}

/// Creates a client that trusts the endpoint's CA.
pub(crate) async fn client(endpoint: &Endpoint) -> Result<WebClient, DeliveryError> {
    let ca = endpoint.ca.clone();
    // Loads the system's CA certificates from disk.
    let http_client = spawn_blocking(move || WebClient::with_ca(ca.as_deref())).await;
    let http_client = http_client.map_err(|error| DeliveryError::transient(error.to_string()))?;
    let mut http_client = http_client.map_err(DeliveryError::permanent)?;
    if endpoint.allows_http {
        http_client = http_client.allowing_http();
    }
    Ok(http_client)
}

pub(crate) async fn send(
    http_client: &WebClient,
    request: Request<Full<Bytes>>,
    timeout: Duration,
) -> Result<WebResponse, DeliveryError> {
    let body_limit = RESPONSE_BYTES_MAX;
    let response = http_client
        .call(
            request,
            ResponseLimits {
                body_bytes_max: body_limit,
                timeout,
            },
        )
        .await;
    response.map_err(|error| DeliveryError::transient(error.to_string()))
}

/// Maps a response to a delivery result. `explanation` is the part of the body that is safe to
/// show.
pub(crate) fn check_response(
    response: &WebResponse,
    explanation: Option<&str>,
) -> Result<(), DeliveryError> {
    if response.status.is_success() {
        return Ok(());
    }

    let redirect_hint = response
        .status
        .is_redirection()
        .then_some("redirects are not followed");
    let explanation = explanation
        .or(redirect_hint)
        .map(|text| format!(": {text}"));
    Err(DeliveryError {
        detail: format!(
            "it answered {}{}",
            response.status,
            explanation.unwrap_or_default()
        ),
        is_permanent: !response.is_transient(),
        retry_after: response.retry_after,
    })
}
