//! An incoming webhook of Slack.

use serde_json::json;
use umbel_core::alerts::{Endpoint, Failure};

use crate::{
    http,
    text::{Text, escaped},
};

/// Slack explains a refusal with a word like `channel_is_archived`.
const WORD_BYTES_MAX: usize = 64;

pub(crate) async fn send(endpoint: &Endpoint, text: &Text) -> Result<(), Failure> {
    // Slack has no escape for `*`, `_` and `~`, so its markup is switched off; escaped, `<!channel>` calls nobody. It makes links
    // of addresses by itself.
    let body = json!({ "text": escaped(&text.plain()), "mrkdwn": false, "unfurl_links": false });
    let answer = http::post(endpoint, "", &[], body.to_string()).await?;
    let word = str::from_utf8(&answer.body).ok().filter(|word| {
        let is_word = word
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        is_word && (1..=WORD_BYTES_MAX).contains(&word.len())
    });
    http::verdict(&answer, word)
}
