//! One POST of JSON. No failure holds the address or the body of the answer: either may hold a secret.

use std::time::Duration;

use http_body_util::Full;
use hyper::{
    Request,
    header::{CONTENT_TYPE, USER_AGENT},
};
use tokio::task::spawn_blocking;
use umbel_core::alert::{Endpoint, Failure};
use umbel_web::{Answer, Bounds, Web};

const BOUNDS: Bounds = Bounds {
    bytes: 16 << 10,
    time: Duration::from_secs(10),
};

/// Posts to the endpoint's address, with `path` behind it.
pub(crate) async fn post(
    endpoint: &Endpoint,
    path: &str,
    headers: &[(&str, String)],
    body: String,
) -> Result<Answer, Failure> {
    let mut request = Request::post(format!("{}{path}", endpoint.url))
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("umbel/", env!("CARGO_PKG_VERSION")));
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request.body(Full::from(body));
    let request = request.map_err(|error| Failure::permanent(error.to_string()))?;
    let ca = endpoint.ca.clone();
    // It reads the system's authorities from the disk.
    let web = spawn_blocking(move || Web::trusting(ca.as_deref())).await;
    let web = web.map_err(|error| Failure::transient(error.to_string()))?;
    let mut web = web.map_err(Failure::permanent)?;
    if endpoint.allows_http {
        web = web.allowing_http();
    }
    let answer = web.call(request, BOUNDS).await;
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
