//! Sends pictures to a Telegram chat, and adds pictures to messages that were already sent.

use std::time::Duration;

use bytes::Bytes;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::{Map, Value, json};
use umbel_core::alerts::{Channel, DeliveryError, Destination};
use umbel_web::WebClient;

use crate::{http, metrics, telegram};

/// Allows for pictures of several megabytes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Client for one chat. Reuses its Bot API connections, because cameras post often. Has no `Debug`
/// because it holds the token.
pub struct Chat {
    http_client: WebClient,
    url: String,
    token: String,
    id: String,
}

/// Content of a message.
#[derive(Clone, Debug)]
pub struct Post {
    /// In Telegram's `Markdown`.
    pub text: String,
    /// Label and URL of the button below the message.
    pub button: Option<(&'static str, String)>,
}

/// A JPEG or PNG.
#[derive(Clone, Debug)]
pub struct Picture {
    pub content_type: String,
    pub bytes: Bytes,
}

impl Chat {
    /// Creates the client for a channel whose secrets are decrypted.
    pub async fn open(channel: &Channel) -> Result<Self, DeliveryError> {
        let Destination::Telegram {
            endpoint,
            token,
            chat,
        } = &channel.destination
        else {
            return Err(DeliveryError::permanent("not a Telegram channel"));
        };
        Ok(Self {
            http_client: http::client(endpoint).await?,
            url: endpoint.url.clone(),
            token: token.clone(),
            id: chat.clone(),
        })
    }

    /// Calls `sendPhoto`, or `sendMessage` without a picture. Returns the message ID if the
    /// response has one.
    pub async fn send(
        &self,
        post: &Post,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, DeliveryError> {
        let (method, text_field) = match picture {
            Some(_) => ("sendPhoto", "caption"),
            None => ("sendMessage", "text"),
        };
        let fields = [
            (text_field, json!(post.text)),
            ("parse_mode", json!("Markdown")),
        ];
        self.call_with_button(method, fields, post, picture).await
    }

    /// `editMessageMedia`: puts a picture into a message that had none.
    pub async fn add_picture(
        &self,
        message_id: i64,
        post: &Post,
        picture: &Picture,
    ) -> Result<(), DeliveryError> {
        let media = json!({ "type": "photo", "media": "attach://photo", "caption": post.text, "parse_mode": "Markdown" });
        let fields = [("message_id", json!(message_id)), ("media", media)];
        let edit = self.call_with_button("editMessageMedia", fields, post, Some(picture));
        edit.await.map(drop)
    }

    /// Retries without the button if necessary: Telegram rejects a message whose button links to a
    /// host without a dot, such as `localhost`.
    async fn call_with_button(
        &self,
        method: &str,
        fields: [(&str, Value); 2],
        post: &Post,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, DeliveryError> {
        let fields = [("chat_id", json!(self.id))].into_iter().chain(fields);
        let mut fields: Map<_, _> = fields
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        if let Some((label, url)) = &post.button {
            let keyboard = json!({ "inline_keyboard": [[{ "text": label, "url": url }]] });
            fields.insert("reply_markup".to_owned(), keyboard);
        }

        let mut outcome = self.call(method, &fields, picture).await;
        let is_button_error =
            |error: &DeliveryError| error.detail.to_lowercase().contains("button");
        if outcome.as_ref().is_err_and(is_button_error) && fields.remove("reply_markup").is_some() {
            outcome = self.call(method, &fields, picture).await;
        }

        metrics::count("telegram", outcome.is_ok());
        outcome
    }

    async fn call(
        &self,
        method: &str,
        fields: &Map<String, Value>,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, DeliveryError> {
        let (content_type, body) = match picture {
            Some(picture) => multipart(fields, picture)?,
            None => (http::JSON.to_owned(), json!(fields).to_string().into()),
        };
        let url = format!("{}/bot{}/{method}", self.url, self.token);
        let request = http::request(&url, &content_type, &[], body)?;

        // Edits do not count toward the rate limit.
        if method.starts_with("send") {
            crate::rate_limit::wait(&self.url, &self.id).await;
        }
        let response = http::send(&self.http_client, request, REQUEST_TIMEOUT).await?;

        let message = serde_json::from_slice::<Value>(&response.body).unwrap_or_default();
        telegram::check_response(response, &self.token)?;
        Ok(message
            .pointer("/result/message_id")
            .and_then(Value::as_i64))
    }
}

/// Returns the content type and body of a multipart form (RFC 7578) with the picture as part
/// `photo`.
fn multipart(
    fields: &Map<String, Value>,
    picture: &Picture,
) -> Result<(String, Bytes), DeliveryError> {
    // The boundary must be unpredictable to the sender of the picture.
    let mut random_bytes = [0; 16];
    let result = SystemRandom::new().fill(&mut random_bytes);
    result.map_err(|_unspecified| {
        DeliveryError::transient("cannot get random numbers from the operating system")
    })?;
    let boundary = format!("{:032x}", u128::from_be_bytes(random_bytes));

    let part_header =
        |name: &str| format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"");
    let mut body = Vec::with_capacity(picture.bytes.len() + 2048);
    for (name, value) in fields {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        body.extend(format!("{}\r\n\r\n{text}\r\n", part_header(name)).bytes());
    }

    let (file_name, media_type) = match picture.content_type.as_str() {
        "image/png" => ("thumbnail.png", "image/png"),
        _ => ("thumbnail.jpg", "image/jpeg"),
    };
    let head = format!(
        "{}; filename=\"{file_name}\"\r\nContent-Type: {media_type}\r\n\r\n",
        part_header("photo")
    );
    body.extend(head.bytes());
    body.extend_from_slice(&picture.bytes);

    body.extend(format!("\r\n--{boundary}--\r\n").bytes());
    Ok((
        format!("multipart/form-data; boundary={boundary}"),
        body.into(),
    ))
}
