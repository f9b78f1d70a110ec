//! The `RateLimit` response headers.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use umbel_services::access::{RemainingQuota, WINDOW};

const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

const REMAINING: HeaderName = HeaderName::from_static("ratelimit");

/// Adds the rate limit headers to a response.
pub(super) fn insert(remaining: RemainingQuota, headers: &mut HeaderMap) {
    let window_seconds = WINDOW.as_secs();
    let reset_seconds = remaining.full_in.as_millis().div_ceil(1000);
    let policy = format!("\"default\";q={};w={window_seconds}", remaining.quota);
    let remaining = format!(
        "\"default\";r={};t={reset_seconds}",
        remaining.remaining_requests
    );
    for (name, text) in [(POLICY, policy), (REMAINING, remaining)] {
        headers.extend(HeaderValue::try_from(text).ok().map(|text| (name, text)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use umbel_services::access::RateLimiter;

    use super::*;

    #[test]
    fn headers_follow_the_ietf_draft() {
        let mut headers = HeaderMap::new();
        let rates = RateLimiter::new(100);
        let left = rates
            .try_acquire("anna", Instant::now())
            .expect("a first request");
        insert(left, &mut headers);
        assert_eq!(headers["ratelimit-policy"], "\"default\";q=100;w=60");
        assert_eq!(headers["ratelimit"], "\"default\";r=99;t=1");
    }
}
