//! What the guard asks of whoever knows people, tokens and sessions.

use std::{borrow::Cow, fmt, net::IpAddr, path::Path, sync::Arc, time::Duration};

use thiserror::Error;
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{catalog::Fault, ids::Name, time::Timestamp};

use crate::{access::Principal, catalog::Refused};

/// The way to the provider.
#[derive(Debug)]
pub struct Authorization {
    /// Which login it is: the provider says it again.
    pub state: String,
    /// Where the browser goes.
    pub url: String,
    /// What this browser has to bring when it comes back, and nobody else knows.
    pub secret: Secret,
}

/// Somebody who comes back from the provider.
#[derive(Debug)]
pub struct Callback {
    /// What the provider gave them, to be exchanged for its word on who they are.
    pub code: Secret,
    /// Which [`Authorization`] they say this belongs to.
    pub state: String,
    /// What their browser brings of it.
    pub secret: Secret,
    /// How the browser calls this server: `https://fleet.example.com:8444`.
    pub origin: String,
    /// Where the request comes from.
    pub address: IpAddr,
    /// What the client calls itself.
    pub agent: Option<String>,
}

/// Knows who there is, and what proves it.
///
/// What is asked for each request is answered from memory, without a round trip.
pub trait Gatekeeper: Send + Sync + 'static {
    /// Whoever asks on this machine without saying who they are.
    fn local(&self) -> Principal;
    /// The file that holds the machine's own key, for those who may read it.
    fn key_file(&self) -> Option<&Path> {
        None
    }
    /// Who a token speaks for: an API token, or the machine's own key.
    fn token(&self, secret: &str) -> Result<Principal, Denied>;
    /// Who signs requests with the token of this name, and with what secret. They are known only once
    /// [`again`](Self::again) says so of a request whose signature is right.
    fn signer(&self, _token: &str) -> Result<(Principal, Secret), Denied> {
        Err(Denied::Unproven("this node has no users".into()))
    }
    /// Whose session this is.
    fn session(&self, secret: &str) -> Result<Session, Denied>;
    /// The same principal with the rights of this moment; an error once their proof is worth nothing any more.
    fn again(&self, principal: &Principal) -> Result<Principal, Denied>;
    /// Counts up whenever [`again`](Self::again) may say something else than before. Proofs that end by their time need no
    /// count: whoever keeps an answer asks again every second.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Returns when this node knows everybody whom the cluster knew when it was asked. What proves nothing here may have been
    /// made elsewhere a moment ago.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Succeeds if this node knows the recent revocations. That needs no round trip, except after a pause or in a partition.
    fn confirm(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Begins a session. Somebody who does not exist costs the same time as a wrong password, and gets the same answer.
    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, Denied>>;
    /// Begins a session for somebody who has a login link.
    fn login_by_link(&self, _login: LinkLogin) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(async { Err(Denied::Unproven("this node has no users".into())) })
    }
    /// Whether there is an identity provider.
    fn has_provider(&self) -> bool {
        false
    }
    /// Sends somebody to the identity provider. `origin` is how their browser calls this server.
    fn authorize(&self, _origin: String) -> BoxFuture<'_, Result<Authorization, Denied>> {
        Box::pin(async { Err(Denied::NoProvider) })
    }
    /// Begins a session for somebody who comes back from there.
    fn callback(&self, _callback: Callback) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(async { Err(Denied::NoProvider) })
    }
    /// Gives a session another secret. The old one is good for some more seconds: requests with it may be on their way.
    fn rotate<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, Result<NewSession, Denied>>;
    /// The sessions of one user, or of all, in the order of their ids.
    fn sessions(&self, user: Option<&str>) -> Vec<SessionView>;
    /// Ends a session, on every node; `false` if there is none.
    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, Denied>>;
    /// Gives somebody another password who knows the present one. Their other sessions end.
    fn change_password(&self, change: PasswordChange) -> BoxFuture<'_, Result<(), Denied>>;
}

/// Somebody's session.
#[derive(Clone, Debug)]
pub struct Session {
    /// Whose.
    pub principal: Principal,
    /// What a request that changes something has to bring beside the cookie.
    pub csrf: Arc<str>,
    /// When it ends by itself.
    pub ends_at: Timestamp,
    /// Whether it is time for another secret.
    pub is_due: bool,
}

/// A session whose secret is told once.
#[derive(Debug)]
pub struct NewSession {
    /// What it is.
    pub session: Session,
    /// The value of its cookie.
    pub secret: Secret,
}

/// What somebody says who wants to come in.
#[derive(Debug)]
pub struct Login {
    /// The name of the user.
    pub name: String,
    /// The password.
    pub password: Secret,
    /// Where the request comes from.
    pub address: IpAddr,
    /// What the client calls itself: a browser and its system.
    pub agent: Option<String>,
}

/// What somebody shows who has a login link.
#[derive(Debug)]
pub struct LinkLogin {
    /// The code in the link.
    pub code: Secret,
    /// Where the request comes from.
    pub address: IpAddr,
    /// What the client calls itself.
    pub agent: Option<String>,
}

/// A new password for somebody who has one.
#[derive(Debug)]
pub struct PasswordChange {
    /// Who asks; only somebody with a session has a password of their own.
    pub principal: Principal,
    /// The present password.
    pub present: Secret,
    /// The next one.
    pub next: Secret,
    /// Where the request comes from: wrong passwords count here, too.
    pub address: IpAddr,
}

/// A session, as its owner sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// Its public id.
    pub id: Name,
    /// Whose it is.
    pub user: Name,
    /// Where its login came from.
    pub address: Option<IpAddr>,
    /// What its client called itself.
    pub agent: Option<String>,
    /// When it began.
    pub made_at: Timestamp,
    /// When it ends by itself.
    pub ends_at: Timestamp,
}

/// Why somebody does not come in.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Denied {
    /// What they showed proves nothing: never, or no longer.
    #[error("{0}")]
    Unproven(Cow<'static, str>),
    /// Too many wrong tries from this account or address: not before this time has passed.
    #[error("too many failed attempts; wait {} s", .0.as_secs().max(1))]
    Wait(Duration),
    /// The identity provider says who they are, and they are not let in.
    #[error("{who}: {why}")]
    Unwelcome {
        /// What they would be called here.
        who: String,
        /// Why not.
        why: Cow<'static, str>,
    },
    /// The identity provider does not answer, or not as it should.
    #[error("{0}; login with a password still works")]
    Provider(String),
    /// There is no identity provider.
    #[error("no identity provider is configured here: see [oidc]")]
    NoProvider,
    /// The new password breaks a rule.
    #[error("{}", .0.detail)]
    Invalid(Fault),
    /// It could not be decided or written down.
    #[error(transparent)]
    Undecided(#[from] Refused),
}

/// A text that nobody may read in a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Keeps a text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Tells it, to whoever compares or hands it over.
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
            agent: None,
        };
        let shown = format!("{login:?}");
        assert!(
            shown.contains("anna") && !shown.contains("horse"),
            "{shown}"
        );
    }
}
