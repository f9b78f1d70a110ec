//! Questions to the provider: bounded in time and in bytes, and to the address that is named, with no redirects.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::Full;
use hyper::{Request, header};
use rustls::RootCertStore;
use serde::{Deserialize, de::DeserializeOwned};
use umbel_core::text::plain;
use umbel_web::Bounds;

/// Keys with their certificates are long, and so are the groups of somebody who is in hundreds.
const BOUNDS: Bounds = Bounds {
    bytes: 256 * 1024,
    time: Duration::from_secs(5),
};
/// What is repeated of a refusal.
const REFUSAL_CHARACTERS: usize = 200;

/// Why a login does not go on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The provider is away, or does not do what the standard says.
    Provider(String),
    /// It said something that proves nothing.
    Word(String),
}

/// A client for one provider.
pub(super) struct Web(umbel_web::Web);

/// How a provider refuses (RFC 6749, 5.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct Refusal {
    error: String,
    error_description: String,
}

impl Web {
    /// Trusts the system's authorities, unless there are others.
    pub(super) fn new(roots: Option<RootCertStore>) -> Self {
        Self(umbel_web::Web::new(roots))
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        place: &str,
        authorization: Option<&str>,
    ) -> Result<T, Failure> {
        self.ask(Request::get(place), place, authorization, String::new())
            .await
    }

    /// Sends a form.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        place: &str,
        authorization: Option<&str>,
        form: String,
    ) -> Result<T, Failure> {
        let request = Request::post(place);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.ask(request, place, authorization, form).await
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        mut request: hyper::http::request::Builder,
        place: &str,
        authorization: Option<&str>,
        body: String,
    ) -> Result<T, Failure> {
        let failed = |why: String| Failure::Provider(format!("{place}: {why}"));
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.header(header::ACCEPT, "application/json");
        let request = request.body(Full::from(body));
        let request = request.map_err(|error| failed(error.to_string()))?;
        let (status, body) = self.0.ask(request, BOUNDS).await.map_err(failed)?;
        if !status.is_success() {
            let refusal: Refusal = serde_json::from_slice(&body).unwrap_or_default();
            if refusal.error == "invalid_grant" {
                let why = "the authorization code was already used or has expired; log in again";
                return Err(Failure::Word(why.to_owned()));
            }
            let words = format!("{} {}", refusal.error, refusal.error_description);
            let words: String = words.trim().chars().take(REFUSAL_CHARACTERS).collect();
            return Err(failed(
                format!("{status} {}", plain(&words)).trim_end().to_owned(),
            ));
        }
        serde_json::from_slice(&body).map_err(|error| failed(format!("invalid response: {error}")))
    }
}

/// A form, or the query of a URL.
pub(super) fn form(fields: &[(&str, &str)]) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.extend_pairs(fields).finish()
}

/// How a client shows its secret (RFC 6749, 2.3.1).
pub(super) fn basic(client: &str, secret: &str) -> String {
    let escaped = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let both = format!("{}:{}", escaped(client), escaped(secret));
    format!("Basic {}", STANDARD.encode(both))
}
