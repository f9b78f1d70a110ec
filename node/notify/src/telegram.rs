//! `sendMessage` of Telegram's Bot API.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use umbel_core::alerts::{DeliveryError, Endpoint};
use umbel_web::WebResponse;

use crate::{
    http,
    text::{MessageText, escape_html},
};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Reply {
    ok: bool,
    description: Option<String>,
    parameters: Parameters,
}

#[derive(Default, Deserialize)]
struct Parameters {
    /// Seconds.
    retry_after: Option<u64>,
    /// New chat ID of a group that became a supergroup.
    migrate_to_chat_id: Option<i64>,
}

pub(crate) async fn send(
    endpoint: &Endpoint,
    token: &str,
    chat: &str,
    text: &MessageText,
) -> Result<(), DeliveryError> {
    let body = json!({
        "chat_id": chat,
        "text": html(text),
        "parse_mode": "HTML",
        "link_preview_options": { "is_disabled": true },
    });
    let path = format!("/bot{token}/sendMessage");

    crate::rate_limit::wait(&endpoint.url, chat).await;
    let response = http::post(endpoint, &path, &[], body.to_string()).await?;
    check_response(response, token)
}

/// Maps a Bot API response to a delivery result.
pub(crate) fn check_response(mut response: WebResponse, token: &str) -> Result<(), DeliveryError> {
    let reply: Reply = serde_json::from_slice(&response.body).unwrap_or_default();
    if response.status.is_success() && !reply.ok && !response.is_truncated {
        return Err(DeliveryError::permanent(
            "the server at `base_url` is not Telegram's Bot API",
        ));
    }

    let retry_after = reply.parameters.retry_after.map(Duration::from_secs);
    response.retry_after = retry_after.or(response.retry_after);

    let new_chat_id = reply.parameters.migrate_to_chat_id;
    let explanation = new_chat_id.map(|chat| format!("the `chat_id` has changed to {chat}"));
    // A proxy may quote the path.
    let secret = token.rsplit(':').next().unwrap_or(token);
    let explanation = explanation.or_else(|| Some(reply.description?.replace(secret, "…")));
    http::check_response(&response, explanation.as_deref())
}

fn html(text: &MessageText) -> String {
    text.join_paragraphs(|paragraph| {
        let mut lines = vec![format!("<b>{}</b>", escape_html(&paragraph.headline))];
        lines.extend(paragraph.lines.iter().map(|line| escape_html(line)));
        // Console URLs contain no quotes.
        let anchors = paragraph.links.iter();
        let anchors =
            anchors.map(|(label, url)| format!("<a href=\"{}\">{label}</a>", escape_html(url)));
        let anchors = anchors.collect::<Vec<_>>().join(" · ");
        lines.extend((!anchors.is_empty()).then_some(anchors));
        lines
    })
}
