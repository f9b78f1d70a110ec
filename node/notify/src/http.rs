//! One POST. No failure holds the address or the body of the answer: either may hold a secret.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request,
    header::{CONTENT_TYPE, USER_AGENT},
};
use tokio::task::spawn_blocking;
use umbel_core::alerts::{Endpoint, Failure};
use umbel_web::{Answer, Bounds, Web};

pub(crate) const JSON: &str = "application/json";
const ANSWER_BYTES_MAX: usize = 16 << 10;
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Posts JSON to the endpoint's address, with `path` behind it.
pub(crate) async fn post(
    endpoint: &Endpoint,
    path: &str,
    headers: &[(&str, String)],
    body: String,
) -> Result<Answer, Failure> {
    let url = format!("{}{path}", endpoint.url);
    let request = request(&url, JSON, headers, body.into())?;
    send(&client(endpoint).await?, request, ANSWER_WITHIN).await
}

pub(crate) fn request(
    url: &str,
    content_type: &str,
    headers: &[(&str, String)],
    body: Bytes,
) -> Result<Request<Full<Bytes>>, Failure> {
    let mut request = Request::post(url)
        .header(CONTENT_TYPE, content_type)
        .header(USER_AGENT, concat!("umbel/", env!("CARGO_PKG_VERSION")));
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(Full::from(body));
    request.map_err(|error| Failure::permanent(error.to_string()))
}

/// A client that trusts whom the endpoint names.
pub(crate) async fn client(endpoint: &Endpoint) -> Result<Web, Failure> {
    let ca = endpoint.ca.clone();
    // It reads the system's authorities from the disk.
    let web = spawn_blocking(move || Web::trusting(ca.as_deref())).await;
    let web = web.map_err(|error| Failure::transient(error.to_string()))?;
    let mut web = web.map_err(Failure::permanent)?;
    if endpoint.allows_http {
        web = web.allowing_http();
    }
    Ok(web)
}

pub(crate) async fn send(
    web: &Web,
    request: Request<Full<Bytes>>,
    time: Duration,
) -> Result<Answer, Failure> {
    let bytes = ANSWER_BYTES_MAX;
    let answer = web.call(request, Bounds { bytes, time }).await;
    answer.map_err(|unanswered| Failure::transient(unanswered.to_string()))
}

/// What an answer means; `explanation` is what of its body may be shown.
pub(crate) fn verdict(answer: &Answer, explanation: Option<&str>) -> Result<(), Failure> {
    if answer.status.is_success() {
        return Ok(());
    }
    let moved = answer
        .status
        .is_redirection()
        .then_some("redirects are not followed");
    let explanation = explanation.or(moved).map(|words| format!(": {words}"));
    Err(Failure {
        detail: format!(
            "it answered {}{}",
            answer.status,
            explanation.unwrap_or_default()
        ),
        is_permanent: !answer.is_transient(),
        retry_after: answer.retry_after,
    })
}
