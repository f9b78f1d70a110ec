//! Login with an identity provider: the authorization code flow of OpenID Connect, with PKCE.
//!
//! Nothing of a login is kept here: what belongs to one follows from a secret in the browser's cookie, so the browser may come
//! back to any node. Nor is anything of the provider: its keys and addresses are asked for with each login, so they are always
//! those of today. Signatures are checked by `jsonwebtoken` with the cryptography that TLS uses; the crate `openidconnect` would
//! bring a second one, and eighty more.

mod claims;
mod client;
mod signature;

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rand::{Rng as _, distr::Alphanumeric};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;
use tokio::{sync::Semaphore, time::timeout};

pub(super) use self::claims::Person;
use self::{
    claims::Claims,
    client::{Failure, Web},
};
use super::{
    directory::hashed,
    gatekeeper::{Authorization, Callback, Denied, Secret},
    settings::OidcSettings,
};

/// Where browsers come back to.
const CALLBACK: &str = "/api/v1/login/oidc/callback";
/// Logins that ask the provider at once. Anybody may begin one.
const AT_ONCE: usize = 32;
/// How long a step of a login may take. Its browser waits.
const PATIENCE: Duration = Duration::from_secs(15);
/// 190 bits.
const SECRET_CHARACTERS: usize = 32;

/// The identity provider.
pub(crate) struct Oidc {
    settings: OidcSettings,
    web: Web,
    places: Semaphore,
}

/// What a provider says of itself (OpenID Connect Discovery 1.0).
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

/// What a code is exchanged for.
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
            web: Web::new(settings.roots.clone()),
            settings,
            places: Semaphore::new(AT_ONCE),
        }
    }

    /// Begins a login.
    pub(super) async fn authorize(&self, origin: &str) -> Result<Authorization, Denied> {
        let letters = rand::rng().sample_iter(Alphanumeric);
        let secret: String = letters.take(SECRET_CHARACTERS).map(char::from).collect();
        let login = Login(&secret);
        let metadata = self.in_time(self.metadata()).await?;
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, login.verifier().as_bytes()));
        let query = client::form(&[
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &self.redirect_uri(origin)),
            ("scope", &self.settings.scope),
            ("state", &login.state()),
            ("nonce", &login.nonce()),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let page = metadata.authorization_endpoint;
        let joint = if page.contains('?') { '&' } else { '?' };
        Ok(Authorization {
            state: login.state(),
            url: format!("{page}{joint}{query}"),
            secret: Secret::new(secret),
        })
    }

    /// Finds out who comes back.
    pub(super) async fn person(&self, callback: &Callback) -> Result<Person, Denied> {
        let login = Login(callback.secret.reveal());
        if login.state() != callback.state {
            let why = "your browser started another login, not this one; log in again";
            return Err(Denied::Unproven(why.into()));
        }
        let claims = self.in_time(self.claims(callback, &login)).await?;
        Person::of(&claims, &self.settings)
    }

    /// Does a step in turn and in time.
    async fn in_time<T>(
        &self,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Denied> {
        let busy = |_full| Denied::Wait(Duration::from_secs(1));
        let _place = self.places.try_acquire().map_err(busy)?;
        let done = timeout(PATIENCE, step).await;
        let failure = match done {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(failure)) => failure,
            Err(_elapsed) => Failure::Provider("no answer in time".to_owned()),
        };
        let issuer = &self.settings.issuer;
        match failure {
            Failure::Provider(why) => {
                tracing::warn!(issuer, why, "a request to the identity provider failed");
                Err(Denied::Provider(format!(
                    "the identity provider {issuer}: {why}"
                )))
            },
            Failure::Word(why) => {
                tracing::warn!(
                    issuer,
                    why,
                    "the identity provider's response failed validation"
                );
                Err(Denied::Unproven(
                    format!("the identity provider's ID token is invalid: {why}").into(),
                ))
            },
        }
    }

    async fn metadata(&self) -> Result<Metadata, Failure> {
        let issuer = &self.settings.issuer;
        let place = format!("{issuer}/.well-known/openid-configuration");
        let metadata: Metadata = self.web.get(&place, None).await?;
        // Whoever answers there must not speak for another provider.
        if metadata.issuer.trim_end_matches('/') == issuer {
            Ok(metadata)
        } else {
            let other = &metadata.issuer;
            Err(Failure::Provider(format!("it calls itself `{other}`")))
        }
    }

    async fn claims(&self, callback: &Callback, login: &Login<'_>) -> Result<Claims, Failure> {
        let metadata = self.metadata().await?;
        let tokens = self.exchange(&metadata, callback, login).await?;
        // Later than the token, so that they have the key it was signed with.
        let keys: Keys = self.web.get(&metadata.jwks_uri, None).await?;
        let client = &self.settings.client_id;
        let said = signature::verified(&tokens.id_token, &keys.keys, &metadata.issuer, client)?;
        let mut claims = Claims(said);
        claims.check(&login.nonce(), client)?;
        // Some tell groups, or names, only to those who ask.
        let has_groups = claims.has_groups(&self.settings.groups_claim);
        if (!has_groups || claims.get(&self.settings.name_claim).is_none())
            && let (Some(place), Some(token)) = (&metadata.userinfo_endpoint, &tokens.access_token)
        {
            match self.web.get(place, Some(&format!("Bearer {token}"))).await {
                Ok(more) => claims.add(Claims(more))?,
                // Only the name is missing, and the address or the subject can replace it.
                Err(Failure::Provider(why) | Failure::Word(why)) if has_groups => {
                    tracing::info!(
                        why,
                        "the userinfo request failed; the login uses the ID token only"
                    );
                },
                Err(failure) => return Err(failure),
            }
        }
        Ok(claims)
    }

    /// Exchanges a code for the provider's word (RFC 6749, 4.1.3; RFC 7636, 4.5).
    async fn exchange(
        &self,
        metadata: &Metadata,
        callback: &Callback,
        login: &Login<'_>,
    ) -> Result<Tokens, Failure> {
        let (redirect_uri, verifier) = (self.redirect_uri(&callback.origin), login.verifier());
        let client = self.settings.client_id.as_str();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", callback.code.reveal()),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", verifier.as_str()),
        ];
        let methods = &metadata.token_endpoint_auth_methods_supported;
        let is_basic = methods.is_empty() || methods.iter().any(|one| one == "client_secret_basic");
        let mut basic = None;
        match &self.settings.client_secret {
            Some(secret) if is_basic => basic = Some(client::basic(client, secret.reveal())),
            Some(secret) => {
                form.extend([("client_id", client), ("client_secret", secret.reveal())]);
            },
            None => form.push(("client_id", client)),
        }
        let form = client::form(&form);
        self.web
            .post(&metadata.token_endpoint, basic.as_deref(), form)
            .await
    }

    fn redirect_uri(&self, origin: &str) -> String {
        let origin = self.settings.url.as_deref().unwrap_or(origin);
        format!("{origin}{CALLBACK}")
    }
}

/// A login, by the secret that its browser keeps. What others see of it tells nothing about the rest.
struct Login<'a>(&'a str);

impl Login<'_> {
    fn derived(&self, what: &str) -> String {
        hex::encode(hashed(&format!("{what} {}", self.0)))
    }

    /// Comes back with the browser.
    fn state(&self) -> String {
        self.derived("state")
    }

    /// Comes back in the provider's word.
    fn nonce(&self) -> String {
        self.derived("nonce")
    }

    /// Proves to the provider that it is we who exchange the code.
    fn verifier(&self) -> String {
        self.derived("verifier")
    }
}
