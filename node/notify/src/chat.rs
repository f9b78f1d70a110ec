//! A chat of Telegram that is sent pictures, and whose messages get theirs later.

use std::time::Duration;

use bytes::Bytes;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::{Map, Value, json};
use umbel_core::alerts::{Channel, Destination, Failure};
use umbel_web::Web;

use crate::{http, metrics, telegram};

/// A picture may have megabytes.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// One chat, and the connections to its Bot API: cameras write often. There is no `Debug`, because of the token.
pub struct Chat {
    web: Web,
    url: String,
    token: String,
    id: String,
}

/// What a message says.
#[derive(Clone, Debug)]
pub struct Post {
    /// In Telegram's `Markdown`.
    pub text: String,
    /// Label and address of the button below it.
    pub button: Option<(&'static str, String)>,
}

/// A JPEG or PNG.
#[derive(Clone, Debug)]
pub struct Picture {
    /// Its media type.
    pub content_type: String,
    /// Itself.
    pub bytes: Bytes,
}

impl Chat {
    /// The chat of a channel whose secrets are plain.
    pub async fn open(channel: &Channel) -> Result<Self, Failure> {
        let Destination::Telegram {
            endpoint,
            token,
            chat,
        } = &channel.destination
        else {
            return Err(Failure::permanent("not a Telegram channel"));
        };
        Ok(Self {
            web: http::client(endpoint).await?,
            url: endpoint.url.clone(),
            token: token.clone(),
            id: chat.clone(),
        })
    }

    /// `sendPhoto`, or without a picture `sendMessage`. Returns the number of the message, if the answer has one.
    pub async fn send(
        &self,
        post: &Post,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, Failure> {
        let (method, member) = match picture {
            Some(_) => ("sendPhoto", "caption"),
            None => ("sendMessage", "text"),
        };
        let members = [
            (member, json!(post.text)),
            ("parse_mode", json!("Markdown")),
        ];
        self.call_with_button(method, members, post, picture).await
    }

    /// `editMessageMedia`: puts a picture into a message that had none.
    pub async fn add_picture(
        &self,
        message: i64,
        post: &Post,
        picture: &Picture,
    ) -> Result<(), Failure> {
        let media = json!({ "type": "photo", "media": "attach://photo", "caption": post.text, "parse_mode": "Markdown" });
        let members = [("message_id", json!(message)), ("media", media)];
        let edited = self.call_with_button("editMessageMedia", members, post, Some(picture));
        edited.await.map(drop)
    }

    /// Telegram refuses a whole message whose button leads to a host without a dot, such as `localhost`.
    async fn call_with_button(
        &self,
        method: &str,
        members: [(&str, Value); 2],
        post: &Post,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, Failure> {
        let members = [("chat_id", json!(self.id))].into_iter().chain(members);
        let mut members: Map<_, _> = members
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        if let Some((label, url)) = &post.button {
            let keyboard = json!({ "inline_keyboard": [[{ "text": label, "url": url }]] });
            members.insert("reply_markup".to_owned(), keyboard);
        }
        let mut outcome = self.call(method, &members, picture).await;
        let is_of_button = |failure: &Failure| failure.detail.to_lowercase().contains("button");
        if outcome.as_ref().is_err_and(is_of_button) && members.remove("reply_markup").is_some() {
            outcome = self.call(method, &members, picture).await;
        }
        metrics::count("telegram", outcome.is_ok());
        outcome
    }

    async fn call(
        &self,
        method: &str,
        members: &Map<String, Value>,
        picture: Option<&Picture>,
    ) -> Result<Option<i64>, Failure> {
        let (content_type, body) = match picture {
            Some(picture) => multipart(members, picture)?,
            None => (http::JSON.to_owned(), json!(members).to_string().into()),
        };
        let url = format!("{}/bot{}/{method}", self.url, self.token);
        let request = http::request(&url, &content_type, &[], body)?;
        // An edit is no new message.
        if method.starts_with("send") {
            crate::rate_limit::wait(&self.url, &self.id).await;
        }
        let answer = http::send(&self.web, request, ANSWER_WITHIN).await?;
        let message = serde_json::from_slice::<Value>(&answer.body).unwrap_or_default();
        telegram::verdict(answer, &self.token)?;
        Ok(message
            .pointer("/result/message_id")
            .and_then(Value::as_i64))
    }
}

/// The type and the bytes of a form (RFC 7578) with the picture as its part `photo`.
fn multipart(members: &Map<String, Value>, picture: &Picture) -> Result<(String, Bytes), Failure> {
    // Whoever made the picture must not know it.
    let mut chance = [0; 16];
    let drawn = SystemRandom::new().fill(&mut chance);
    drawn.map_err(|_unspecified| {
        Failure::transient("cannot get random numbers from the operating system")
    })?;
    let boundary = format!("{:032x}", u128::from_be_bytes(chance));
    let begin =
        |name: &str| format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"");
    let mut body = Vec::with_capacity(picture.bytes.len() + 2048);
    for (name, value) in members {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        body.extend(format!("{}\r\n\r\n{text}\r\n", begin(name)).bytes());
    }
    let (file, media_type) = match picture.content_type.as_str() {
        "image/png" => ("thumbnail.png", "image/png"),
        _ => ("thumbnail.jpg", "image/jpeg"),
    };
    let head = format!(
        "{}; filename=\"{file}\"\r\nContent-Type: {media_type}\r\n\r\n",
        begin("photo")
    );
    body.extend(head.bytes());
    body.extend_from_slice(&picture.bytes);
    body.extend(format!("\r\n--{boundary}--\r\n").bytes());
    Ok((
        format!("multipart/form-data; boundary={boundary}"),
        body.into(),
    ))
}
