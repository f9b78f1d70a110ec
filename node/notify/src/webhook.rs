//! Posts the JSON payload with Standard Webhooks headers.

use umbel_core::{
    alerts::{DeliveryError, Endpoint},
    time::Timestamp,
};
use umbel_web::webhook::SigningKey;

use crate::http;

pub(crate) async fn send(
    endpoint: &Endpoint,
    secret: Option<&str>,
    authorization: Option<&str>,
    id: &str,
    now: Timestamp,
    body: String,
) -> Result<(), DeliveryError> {
    let mut headers = match secret.map(SigningKey::parse) {
        Some(Ok(key)) => key.headers(id, now.seconds(), body.as_bytes()).into(),
        Some(Err(error)) => return Err(DeliveryError::permanent(format!("its secret: {error}"))),
        None => vec![("webhook-id", id.to_owned())],
    };
    headers.extend(authorization.map(|value| ("authorization", value.to_owned())));
    http::check_response(&http::post(endpoint, "", &headers, body).await?, None)
}
