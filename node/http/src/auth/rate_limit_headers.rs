//! The `RateLimit` response headers.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use umbel_services::access::{Left, WINDOW};

const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

const LEFT: HeaderName = HeaderName::from_static("ratelimit");

/// Says it in an answer.
pub(super) fn insert(left: Left, headers: &mut HeaderMap) {
    let window = WINDOW.as_secs();
    let full_in = left.full_in.as_millis().div_ceil(1000);
    let policy = format!("\"default\";q={};w={window}", left.quota);
    let left = format!("\"default\";r={};t={full_in}", left.requests);
    for (name, text) in [(POLICY, policy), (LEFT, left)] {
        headers.extend(HeaderValue::try_from(text).ok().map(|text| (name, text)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use umbel_services::access::Rates;

    use super::*;

    #[test]
    fn what_is_left_is_told_as_the_draft_has_it() {
        let mut headers = HeaderMap::new();
        let rates = Rates::new(100);
        let left = rates.take("anna", Instant::now()).expect("a first request");
        insert(left, &mut headers);
        assert_eq!(headers["ratelimit-policy"], "\"default\";q=100;w=60");
        assert_eq!(headers["ratelimit"], "\"default\";r=99;t=1");
    }
}
