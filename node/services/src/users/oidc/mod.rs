//! Login with an identity provider: the OIDC authorization code flow with PKCE.
//!
//! The flow is stateless. All per-login values derive from a secret in the browser's cookie, so the
//! callback can reach any node. The provider's keys and endpoints are fetched for each login, so
//! they are never stale. [`crate::jwt`] verifies signatures with the crypto library that TLS uses.
//! `openidconnect` would add a second library and eighty more crates.

mod claims;
mod client;

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rand::{RngExt as _, distr::Alphanumeric};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;
use tokio::{sync::Semaphore, time::timeout};
use umbel_core::time::Timestamp;

pub(super) use self::claims::OidcUser;
use self::{
    claims::Claims,
    client::{OidcError, ProviderClient},
};
use super::{
    directory::hash_secret,
    gatekeeper::{AuthenticationError, Authorization, Callback, Secret},
    settings::OidcSettings,
};
use crate::jwt::{ExpectedClaims, KeySet, UnverifiedToken};

/// Path of the redirect URI.
const CALLBACK: &str = "/api/v1/login/oidc/callback";
/// Limits concurrent requests to the provider, because starting a login needs no authentication.
const LOGIN_CONCURRENCY: usize = 32;
/// Timeout of one login step, during which the browser waits.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// 190 bits.
const SECRET_CHARACTERS: usize = 32;

/// The identity provider.
pub(crate) struct Oidc {
    settings: OidcSettings,
    provider_client: ProviderClient,
    permits: Semaphore,
}

/// Provider metadata (OpenID Connect Discovery 1.0).
#[derive(Debug, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// Response of the token endpoint.
#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

/// The provider's keys.
#[derive(Deserialize)]
struct Keys {
    /// Authentik publishes `{}` if it has no signing key.
    #[serde(default)]
    keys: Vec<Value>,
}

impl Oidc {
    pub(crate) fn new(settings: OidcSettings) -> Self {
        Self {
            provider_client: ProviderClient::new(settings.roots.clone()),
            settings,
            permits: Semaphore::new(LOGIN_CONCURRENCY),
        }
    }

    /// Begins a login.
    pub(super) async fn authorize(
        &self,
        origin: &str,
    ) -> Result<Authorization, AuthenticationError> {
        let letters = rand::rng().sample_iter(Alphanumeric);
        let secret: String = letters.take(SECRET_CHARACTERS).map(char::from).collect();
        let login_secret = LoginSecret(&secret);

        let metadata = self.run_step(self.metadata()).await?;
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, login_secret.verifier().as_bytes()));
        let query = client::encode_form(&[
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &self.redirect_uri(origin)),
            ("scope", &self.settings.scope),
            ("state", &login_secret.state()),
            ("nonce", &login_secret.nonce()),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);

        let endpoint = metadata.authorization_endpoint;
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        Ok(Authorization {
            state: login_secret.state(),
            url: format!("{endpoint}{separator}{query}"),
            secret: Secret::new(secret),
        })
    }

    /// Validates a callback and returns the authenticated user.
    pub(super) async fn authenticate(
        &self,
        callback: &Callback,
        now: Timestamp,
    ) -> Result<OidcUser, AuthenticationError> {
        let login_secret = LoginSecret(callback.secret.reveal());
        if login_secret.state() != callback.state {
            let reason = "your browser started another login, not this one; log in again";
            return Err(AuthenticationError::Unauthenticated(reason.into()));
        }
        let claims = self
            .run_step(self.claims(callback, &login_secret, now))
            .await?;
        OidcUser::from_claims(&claims, &self.settings)
    }

    /// Runs a step under the concurrency limit and the timeout.
    async fn run_step<T>(
        &self,
        step: impl Future<Output = Result<T, OidcError>>,
    ) -> Result<T, AuthenticationError> {
        let throttled_error = |_full| AuthenticationError::Throttled(Duration::from_secs(1));
        let _permit = self.permits.try_acquire().map_err(throttled_error)?;

        let result = timeout(STEP_TIMEOUT, step).await;
        let error = match result {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => error,
            Err(_elapsed) => OidcError::Provider("no answer in time".to_owned()),
        };

        let issuer = &self.settings.issuer;
        match error {
            OidcError::Provider(reason) => {
                tracing::warn!(
                    issuer,
                    why = reason,
                    "a request to the identity provider failed"
                );
                Err(AuthenticationError::Provider(format!(
                    "the identity provider {issuer}: {reason}"
                )))
            },
            OidcError::InvalidToken(reason) => {
                tracing::warn!(
                    issuer,
                    why = reason,
                    "the identity provider's response failed validation"
                );
                Err(AuthenticationError::Unauthenticated(
                    format!("the identity provider's ID token is invalid: {reason}").into(),
                ))
            },
        }
    }

    async fn metadata(&self) -> Result<Metadata, OidcError> {
        let issuer = &self.settings.issuer;
        let url = format!("{issuer}/.well-known/openid-configuration");
        let metadata: Metadata = self.provider_client.get(&url, None).await?;
        // The discovery document must name the configured issuer.
        if metadata.issuer.trim_end_matches('/') == issuer {
            Ok(metadata)
        } else {
            let reported_issuer = &metadata.issuer;
            Err(OidcError::Provider(format!(
                "it calls itself `{reported_issuer}`"
            )))
        }
    }

    async fn claims(
        &self,
        callback: &Callback,
        login_secret: &LoginSecret<'_>,
        now: Timestamp,
    ) -> Result<Claims, OidcError> {
        let metadata = self.metadata().await?;
        let tokens = self
            .exchange_code(&metadata, callback, login_secret)
            .await?;
        // Fetch the keys after the token, so that they include its signing key.
        let keys: Keys = self.provider_client.get(&metadata.jwks_uri, None).await?;

        let client_id = &self.settings.client_id;
        let expected = ExpectedClaims {
            issuer: &metadata.issuer,
            audience: client_id,
            audience_claim: "aud",
            now,
        };
        let token =
            UnverifiedToken::parse(&tokens.id_token, &expected).map_err(OidcError::InvalidToken)?;
        let verified_claims = token
            .verify(&KeySet::new(&keys.keys))
            .map_err(|error| OidcError::InvalidToken(error.to_string()))?;
        let mut claims = Claims(verified_claims.as_object().cloned().unwrap_or_default());
        claims.check(&login_secret.nonce(), client_id)?;

        // Some providers return groups or names only from the userinfo endpoint.
        let has_groups = claims.has_groups(&self.settings.groups_claim);
        if (!has_groups || claims.get(&self.settings.name_claim).is_none())
            && let (Some(url), Some(token)) = (&metadata.userinfo_endpoint, &tokens.access_token)
        {
            match self
                .provider_client
                .get(url, Some(&format!("Bearer {token}")))
                .await
            {
                Ok(userinfo) => claims.merge_userinfo(Claims(userinfo))?,
                // Only the name is missing, and the address or the subject can replace it.
                Err(OidcError::Provider(reason) | OidcError::InvalidToken(reason))
                    if has_groups =>
                {
                    tracing::info!(
                        why = reason,
                        "the userinfo request failed; the login uses the ID token only"
                    );
                },
                Err(error) => return Err(error),
            }
        }
        Ok(claims)
    }

    /// Exchanges an authorization code for tokens (RFC 6749, 4.1.3; RFC 7636, 4.5).
    async fn exchange_code(
        &self,
        metadata: &Metadata,
        callback: &Callback,
        login_secret: &LoginSecret<'_>,
    ) -> Result<Tokens, OidcError> {
        let redirect_uri = self.redirect_uri(&callback.origin);
        let verifier = login_secret.verifier();
        let client_id = self.settings.client_id.as_str();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", callback.code.reveal()),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", verifier.as_str()),
        ];

        let methods = &metadata.token_endpoint_auth_methods_supported;
        let is_basic =
            methods.is_empty() || methods.iter().any(|method| method == "client_secret_basic");
        let mut authorization = None;
        match &self.settings.client_secret {
            Some(secret) if is_basic => {
                authorization = Some(client::basic_auth(client_id, secret.reveal()));
            },
            Some(secret) => {
                form.extend([("client_id", client_id), ("client_secret", secret.reveal())]);
            },
            None => form.push(("client_id", client_id)),
        }

        let form = client::encode_form(&form);
        self.provider_client
            .post(&metadata.token_endpoint, authorization.as_deref(), form)
            .await
    }

    fn redirect_uri(&self, origin: &str) -> String {
        let origin = self.settings.url.as_deref().unwrap_or(origin);
        format!("{origin}{CALLBACK}")
    }
}

/// Derives per-login values from the browser's secret. One value reveals nothing about the others.
struct LoginSecret<'a>(&'a str);

impl LoginSecret<'_> {
    fn derive_value(&self, purpose: &str) -> String {
        hex::encode(hash_secret(&format!("{purpose} {}", self.0)))
    }

    /// Returned in the callback URL.
    fn state(&self) -> String {
        self.derive_value("state")
    }

    /// Returned in the ID token.
    fn nonce(&self) -> String {
        self.derive_value("nonce")
    }

    /// The PKCE code verifier.
    fn verifier(&self) -> String {
        self.derive_value("verifier")
    }
}
