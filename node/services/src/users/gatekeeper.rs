//! The guard's interface to users, tokens and sessions.

use std::{borrow::Cow, fmt, net::IpAddr, path::Path, sync::Arc, time::Duration};

use thiserror::Error;
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{catalog::InvalidField, ids::Name, time::Timestamp};

use crate::{access::Principal, catalog::Refused};

/// The redirect that starts a login.
#[derive(Debug)]
pub struct Authorization {
    /// The OAuth `state`, which the provider echoes.
    pub state: String,
    /// The provider's authorization URL.
    pub url: String,
    /// The secret that the browser must present in the callback.
    pub secret: Secret,
}

/// The browser's request after it returns from the provider.
#[derive(Debug)]
pub struct Callback {
    /// The authorization code.
    pub code: Secret,
    /// Identifies the [`Authorization`].
    pub state: String,
    /// The secret from the login cookie.
    pub secret: Secret,
    /// This server's origin as the browser sees it: `https://fleet.example.com:8444`.
    pub origin: String,
    pub address: IpAddr,
    /// The user agent.
    pub user_agent: Option<String>,
}

/// Verifies credentials and manages login sessions.
///
/// Per-request methods are served from memory, without a round trip.
pub trait Gatekeeper: Send + Sync + 'static {
    /// Returns the principal of local callers without credentials.
    fn local(&self) -> Principal;
    /// Returns the path of the local admin token.
    fn key_file(&self) -> Option<&Path> {
        None
    }
    /// Authenticates an API token or the local admin token.
    fn token(&self, secret: &str) -> Result<Principal, AuthenticationError>;
    /// Returns the principal and signing secret of the named token. The caller must verify the
    /// signature and then call [`Self::revalidate`] to complete authentication.
    fn signer(&self, _token: &str) -> Result<(Principal, Secret), AuthenticationError> {
        Err(AuthenticationError::Unauthenticated(
            "this node has no users".into(),
        ))
    }
    /// Authenticates a session secret.
    fn session(&self, secret: &str) -> Result<Session, AuthenticationError>;
    /// Returns the principal with its current permissions. Fails if its credential is no longer
    /// valid.
    fn revalidate(&self, principal: &Principal) -> Result<Principal, AuthenticationError>;
    /// Returns a counter that increases when the result of [`Self::revalidate`] may have changed.
    /// Expiry is not signaled, so callers also recheck every second.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Waits until this node has all credentials committed before the call. An unknown credential
    /// may just have been created on another node.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Succeeds if this node knows the recent revocations. That needs no round trip, except after a pause or in a partition.
    fn confirm(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Creates a session. An unknown user gets the same response as a wrong password, in the same
    /// time.
    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, AuthenticationError>>;
    /// Creates a session from a login link.
    fn login_by_link(
        &self,
        _login: LinkLogin,
    ) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(async {
            Err(AuthenticationError::Unauthenticated(
                "this node has no users".into(),
            ))
        })
    }
    /// Returns `true` if an identity provider is configured.
    fn has_provider(&self) -> bool {
        false
    }
    /// Starts an OIDC login. `origin` is this server's origin as the browser sees it.
    fn authorize(
        &self,
        _origin: String,
    ) -> BoxFuture<'_, Result<Authorization, AuthenticationError>> {
        Box::pin(async { Err(AuthenticationError::NoProvider) })
    }
    /// Completes an OIDC login and creates a session.
    fn callback(
        &self,
        _callback: Callback,
    ) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(async { Err(AuthenticationError::NoProvider) })
    }
    /// Rotates a session's secret. The old one stays valid for some seconds, for requests in
    /// flight.
    fn rotate<'a>(
        &'a self,
        secret: &'a str,
    ) -> BoxFuture<'a, Result<NewSession, AuthenticationError>>;
    /// The sessions of one user, or of all, in the order of their ids.
    fn sessions(&self, user: Option<&str>) -> Vec<SessionView>;
    /// Ends a session, on every node; `false` if there is none.
    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, AuthenticationError>>;
    /// Changes the caller's password after verifying the current one. Ends the caller's other
    /// sessions.
    fn change_password(
        &self,
        change: PasswordChange,
    ) -> BoxFuture<'_, Result<(), AuthenticationError>>;
}

/// An authenticated login session.
#[derive(Clone, Debug)]
pub struct Session {
    pub principal: Principal,
    /// The CSRF token that change requests must include.
    pub csrf_token: Arc<str>,
    /// Expiry time.
    pub expires_at: Timestamp,
    /// Set if the secret is due for rotation.
    pub needs_rotation: bool,
}

/// A session with its secret, which is revealed only once.
#[derive(Debug)]
pub struct NewSession {
    pub session: Session,
    /// The value of its cookie.
    pub secret: Secret,
}

/// A password login request.
#[derive(Debug)]
pub struct Login {
    pub name: String,
    pub password: Secret,
    pub address: IpAddr,
    /// The user agent.
    pub user_agent: Option<String>,
}

/// A request to log in with a link.
#[derive(Debug)]
pub struct LinkLogin {
    pub code: Secret,
    pub address: IpAddr,
    /// The user agent.
    pub user_agent: Option<String>,
}

/// A request to change the caller's password.
#[derive(Debug)]
pub struct PasswordChange {
    /// The caller, who must have a login session.
    pub principal: Principal,
    /// The current password.
    pub current_password: Secret,
    /// The new password.
    pub new_password: Secret,
    /// The client address, for throttling wrong passwords.
    pub address: IpAddr,
}

/// A session, as its owner sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// Its public id.
    pub id: Name,
    pub user: Name,
    /// The client address at login.
    pub address: Option<IpAddr>,
    /// The user agent at login.
    pub user_agent: Option<String>,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
}

/// An authentication failure.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AuthenticationError {
    /// The credential is invalid, expired or revoked.
    #[error("{0}")]
    Unauthenticated(Cow<'static, str>),
    /// Too many failures for this account and address. Retry after this delay.
    #[error("too many failed attempts; wait {} s", .0.as_secs().max(1))]
    Throttled(Duration),
    /// The identity provider authenticated the user, but the user may not log in.
    #[error("{user}: {reason}")]
    LoginForbidden {
        /// The user name that the login would have had.
        user: String,
        reason: Cow<'static, str>,
    },
    /// The identity provider is unreachable or sent an invalid response.
    #[error("{0}; login with a password still works")]
    Provider(String),
    /// An authorizer could not check the token, so the caller must retry.
    #[error("{0}")]
    Undecided(String),
    /// There is no identity provider.
    #[error("no identity provider is configured here: see [oidc]")]
    NoProvider,
    /// The new password breaks a rule.
    #[error("{}", .0.detail)]
    Invalid(InvalidField),
    /// The catalog could not be confirmed or changed.
    #[error(transparent)]
    Catalog(#[from] Refused),
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the plaintext.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_password_never_reaches_a_log() {
        let login = Login {
            name: "anna".to_owned(),
            password: Secret::new("correct horse"),
            address: Ipv4Addr::LOCALHOST.into(),
            user_agent: None,
        };
        let debug_text = format!("{login:?}");
        assert!(
            debug_text.contains("anna") && !debug_text.contains("horse"),
            "{debug_text}"
        );
    }
}
