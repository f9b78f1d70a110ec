//! Our JSON to any server, with the headers of Standard Webhooks.

use umbel_core::{
    alerts::{Endpoint, Failure},
    time::Timestamp,
};
use umbel_web::webhook::SigningKey;

use crate::http;

pub(crate) async fn send(
    endpoint: &Endpoint,
    (secret, authorization): (Option<&str>, Option<&str>),
    (id, now): (&str, Timestamp),
    body: String,
) -> Result<(), Failure> {
    let mut headers = match secret.map(SigningKey::parse) {
        Some(Ok(key)) => key.headers(id, now.seconds(), body.as_bytes()).into(),
        Some(Err(error)) => return Err(Failure::permanent(format!("its secret: {error}"))),
        None => vec![("webhook-id", id.to_owned())],
    };
    headers.extend(authorization.map(|value| ("authorization", value.to_owned())));
    http::verdict(&http::post(endpoint, "", &headers, body).await?, None)
}
