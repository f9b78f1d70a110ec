//! HTTP requests to the provider, with time and size limits and without redirects.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::Full;
use hyper::{Request, header};
use rustls::RootCertStore;
use serde::{Deserialize, de::DeserializeOwned};
use umbel_core::text::escape_text;
use umbel_web::ResponseLimits;

/// Allows for key sets with certificates, and for users in hundreds of groups.
const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    body_bytes_max: 256 * 1024,
    timeout: Duration::from_secs(5),
};
/// Maximum length of the quoted error response.
const ERROR_CHARACTERS_MAX: usize = 200;

/// Failure of a login step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OidcError {
    /// The provider is unreachable or violates the protocol.
    Provider(String),
    /// The ID token or the authorization code is invalid.
    InvalidToken(String),
}

/// A client for one provider.
pub(super) struct ProviderClient(umbel_web::WebClient);

/// Error response of a provider (RFC 6749, 5.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct OauthErrorResponse {
    error: String,
    error_description: String,
}

impl ProviderClient {
    /// Trusts `roots`, or the system's CAs by default.
    pub(super) fn new(roots: Option<RootCertStore>) -> Self {
        Self(umbel_web::WebClient::new(roots))
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        url: &str,
        authorization: Option<&str>,
    ) -> Result<T, OidcError> {
        self.send(Request::get(url), url, authorization, String::new())
            .await
    }

    /// Sends a form.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        url: &str,
        authorization: Option<&str>,
        form: String,
    ) -> Result<T, OidcError> {
        let request = Request::post(url);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.send(request, url, authorization, form).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        mut request: hyper::http::request::Builder,
        url: &str,
        authorization: Option<&str>,
        body: String,
    ) -> Result<T, OidcError> {
        let provider_error = |reason: String| OidcError::Provider(format!("{url}: {reason}"));
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.header(header::ACCEPT, "application/json");
        let request = request.body(Full::from(body));
        let request = request.map_err(|error| provider_error(error.to_string()))?;

        let (status, body) = self
            .0
            .fetch(request, RESPONSE_LIMITS)
            .await
            .map_err(provider_error)?;
        if !status.is_success() {
            let oauth_error: OauthErrorResponse = serde_json::from_slice(&body).unwrap_or_default();
            if oauth_error.error == "invalid_grant" {
                let reason = "the authorization code was already used or has expired; log in again";
                return Err(OidcError::InvalidToken(reason.to_owned()));
            }
            let message = format!("{} {}", oauth_error.error, oauth_error.error_description);
            let message: String = message.trim().chars().take(ERROR_CHARACTERS_MAX).collect();
            return Err(provider_error(
                format!("{status} {}", escape_text(&message))
                    .trim_end()
                    .to_owned(),
            ));
        }

        serde_json::from_slice(&body)
            .map_err(|error| provider_error(format!("invalid response: {error}")))
    }
}

/// A form, or the query of a URL.
pub(super) fn encode_form(fields: &[(&str, &str)]) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    form.extend_pairs(fields).finish()
}

/// Builds the HTTP Basic header for client authentication (RFC 6749, 2.3.1).
pub(super) fn basic_auth(client_id: &str, secret: &str) -> String {
    let escaped = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let credentials = format!("{}:{}", escaped(client_id), escaped(secret));
    format!("Basic {}", STANDARD.encode(credentials))
}
