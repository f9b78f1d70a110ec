//! Slack incoming webhooks.

use serde_json::json;
use umbel_core::alerts::{DeliveryError, Endpoint};

use crate::{
    http,
    text::{MessageText, escape_html},
};

/// Slack reports errors with a code such as `channel_is_archived`.
const ERROR_CODE_BYTES_MAX: usize = 64;

pub(crate) async fn send(endpoint: &Endpoint, text: &MessageText) -> Result<(), DeliveryError> {
    // Slack cannot escape `*`, `_` and `~`, so markup is disabled. Escaping stops `<!channel>` from
    // notifying the channel. Slack links URLs automatically.
    let body =
        json!({ "text": escape_html(&text.plain_text()), "mrkdwn": false, "unfurl_links": false });
    let response = http::post(endpoint, "", &[], body.to_string()).await?;
    let error_code = str::from_utf8(&response.body).ok().filter(|error_code| {
        let is_code = error_code
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        is_code && (1..=ERROR_CODE_BYTES_MAX).contains(&error_code.len())
    });
    http::check_response(&response, error_code)
}
