//! Implements authentication for the API listeners.

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use rand::{RngExt as _, distr::Alphanumeric};
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::{Change, ChangeError, Conditions, InvalidField, Kind, Outcome, RevisionMatch, Verb},
    ids::Name,
    time::Timestamp,
    users::{
        SESSION_IDLE_TIMEOUT, SESSION_LIFETIME_MAX, SSO_SESSION_LIFETIME_MAX,
        Session as StoredSession, password,
        secret::{self, Purpose},
    },
};

use super::{
    UserService,
    directory::{CachedCredential, CachedSession, CachedToken, hash_secret},
    gatekeeper::{
        AuthenticationError, Authorization, Callback, Gatekeeper, LinkLogin, Login, NewSession,
        PasswordChange, Secret, Session, SessionView,
    },
    new_secret,
    password_checks::PasswordError,
};
use crate::{
    access::{AuthMethod, Principal},
    catalog::Refused,
};

/// Age at which a session's secret is rotated.
const ROTATE_AFTER: Duration = Duration::from_hours(1);
/// Time for which the previous secret stays valid, for requests in flight.
const ROTATION_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Length of a session's public ID, in characters.
const ID_CHARACTERS: usize = 20;
/// Maximum stored length of the user agent.
const AGENT_CHARACTERS_MAX: usize = 200;
/// Retry delay when the password queue is full.
const BUSY_RETRY_AFTER: Duration = Duration::from_secs(1);

impl Gatekeeper for UserService {
    fn local(&self) -> Principal {
        self.local_anonymous.clone()
    }

    fn key_file(&self) -> Option<&Path> {
        Some(&self.machine_key_file)
    }

    fn token(&self, secret: &str) -> Result<Principal, AuthenticationError> {
        match secret::parse_purpose(secret) {
            Some(Purpose::Machine) if hash_secret(secret) == self.machine_key_hash => {
                return Ok(self.local_admin.clone());
            },
            Some(Purpose::Machine) => {
                let reason = "this key belongs to another node, or to an earlier start of this one";
                return Err(unauthenticated(reason));
            },
            Some(Purpose::Token) => {},
            Some(Purpose::Session) | None => {
                return Err(unauthenticated("this is not a valid token"));
            },
        }

        match self.directory.snapshot().find_by_secret(secret) {
            Some(CachedCredential::Token(token)) => self.use_token(token),
            Some(CachedCredential::Session { .. }) | None => {
                Err(unauthenticated("there is no such token"))
            },
        }
    }

    fn signer(&self, token_name: &str) -> Result<(Principal, Secret), AuthenticationError> {
        self.signer_of(token_name)
    }

    fn session(&self, secret: &str) -> Result<Session, AuthenticationError> {
        let snapshot = self.directory.snapshot();
        let Some(CachedCredential::Session {
            session: cached,
            is_old,
        }) = snapshot.find_by_secret(secret)
        else {
            return Err(unauthenticated("the session has ended: log in again"));
        };
        let age = self.clock.wall().since(cached.secret_created_at);
        if *is_old && age > ROTATION_GRACE_PERIOD {
            return Err(unauthenticated("the session's secret has changed"));
        }
        self.check_expiry(&cached.principal, Some(cached.session.expires_at))?;
        Ok(to_session(cached, !is_old && age > ROTATE_AFTER))
    }

    fn revalidate(&self, principal: &Principal) -> Result<Principal, AuthenticationError> {
        let snapshot = self.directory.snapshot();
        match &principal.auth_method {
            AuthMethod::Jwt(_)
            | AuthMethod::Local
            | AuthMethod::Certificate(_)
            | AuthMethod::Anonymous => Ok(principal.clone()),
            AuthMethod::Token(name) => match snapshot.tokens.get(name) {
                Some(token) => self.use_token(token),
                None => Err(unauthenticated("the token was revoked")),
            },
            AuthMethod::Session(name) => match snapshot.sessions.get(name) {
                Some(cached) => {
                    self.check_expiry(&cached.principal, Some(cached.session.expires_at))
                },
                None => Err(unauthenticated("the session has ended: log in again")),
            },
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.directory.changes()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async move {
            let latest_revision = self.catalog.catch_up().await?;
            self.directory.wait_for_revision(latest_revision).await;
            Ok(())
        })
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async move {
            let is_current = self.freshness.confirm().await;
            is_current
                .then_some(())
                .ok_or_else(|| Refused::NoQuorum.into())
        })
    }

    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(async move {
            // The user may be new. Storing the session needs a quorum anyway.
            self.catch_up().await?;
            let user = Name::parse(&login.name).ok();
            let user = user.filter(|user| self.directory.snapshot().users.get(user).is_some());
            let password_hash = user.as_ref().and_then(|user| self.password_hash_of(user));
            self.check_password(&login.name, login.password, login.address)
                .await?;

            let user = user.ok_or_else(|| unauthenticated("the name or the password is wrong"))?;
            let new_session =
                self.open_session(user.clone(), login.address, login.user_agent.as_deref());
            let new_session = new_session.await?;

            // A password change ends all sessions, but misses one that is created concurrently with
            // the old password.
            self.catch_up().await?;
            if self.password_hash_of(&user) != password_hash {
                if let AuthMethod::Session(id) = &new_session.session.principal.auth_method {
                    self.end_session(id).await?;
                }
                return Err(unauthenticated("the password was changed meanwhile"));
            }
            Ok(new_session)
        })
    }

    fn login_by_link(
        &self,
        login: LinkLogin,
    ) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(self.redeem_login_link(login))
    }

    fn has_provider(&self) -> bool {
        self.oidc.is_some()
    }

    fn authorize(
        &self,
        origin: String,
    ) -> BoxFuture<'_, Result<Authorization, AuthenticationError>> {
        Box::pin(async move { self.provider()?.authorize(&origin).await })
    }

    fn callback(
        &self,
        callback: Callback,
    ) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(self.login_with_sso(callback))
    }

    fn rotate<'a>(
        &'a self,
        secret: &'a str,
    ) -> BoxFuture<'a, Result<NewSession, AuthenticationError>> {
        Box::pin(async move {
            self.session(secret)?;
            let snapshot = self.directory.snapshot();
            let Some(CachedCredential::Session {
                session: cached,
                is_old: false,
            }) = snapshot.find_by_secret(secret)
            else {
                return Err(unauthenticated("the session's secret has changed"));
            };
            let AuthMethod::Session(name) = &cached.principal.auth_method else {
                return Err(unauthenticated("there is no such session"));
            };

            let session = cached.session.clone();
            self.store_session(name.clone(), session, Some(cached.revision))
                .await
        })
    }

    fn sessions(&self, user: Option<&str>) -> Vec<SessionView> {
        let snapshot = self.directory.snapshot();
        let now = self.clock.wall();
        let sessions = snapshot.sessions.iter().filter(|(_, cached)| {
            user.is_none_or(|user| cached.session.user.as_str() == user)
                && now < cached.session.expires_at
        });
        sessions
            .map(|(id, cached)| SessionView {
                id: id.clone(),
                user: cached.session.user.clone(),
                address: cached.session.address,
                user_agent: cached.session.user_agent.clone(),
                created_at: cached.session.created_at,
                expires_at: cached.session.expires_at,
            })
            .collect()
    }

    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, AuthenticationError>> {
        Box::pin(async move {
            let deletion = self.change(change(Kind::Session, id, Verb::Delete, id.as_str()));
            match deletion.await {
                Ok(_) => Ok(true),
                Err(Refused::Rejected(ChangeError::NotFound(..))) => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn change_password(
        &self,
        request: PasswordChange,
    ) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async move {
            let snapshot = self.directory.snapshot();
            let AuthMethod::Session(id) = &request.principal.auth_method else {
                return Err(unauthenticated(
                    "only a logged-in user can change their own password",
                ));
            };
            let cached = snapshot.sessions.get(id);
            let cached =
                cached.ok_or_else(|| unauthenticated("the session has ended: log in again"))?;
            let user = &cached.session.user;

            self.check_password(user.as_str(), request.current_password, request.address)
                .await?;
            let new_password = request.new_password.reveal();
            password::check(user.as_str(), new_password).map_err(|error| {
                AuthenticationError::Invalid(InvalidField {
                    pointer: "/next".to_owned(),
                    detail: error.to_string(),
                })
            })?;

            let hash = self
                .passwords
                .hashes()
                .hash(new_password.as_bytes().to_vec())
                .await;
            let hash = hash.map_err(|_busy| AuthenticationError::Throttled(BUSY_RETRY_AFTER))?;
            let patch = Verb::Merge(format!(r#"{{"password":"{hash}"}}"#));
            self.change(change(Kind::User, user, patch, user.as_str()))
                .await?;

            // The password change deleted all sessions. Restore this one.
            let restore = Verb::Create(cached.session.spec());
            self.change(change(Kind::Session, id, restore, user.as_str()))
                .await?;
            Ok(())
        })
    }
}

impl UserService {
    /// Checks expiry and records the use of a token by a request or an open stream.
    fn use_token(&self, token: &CachedToken) -> Result<Principal, AuthenticationError> {
        let principal = self.check_expiry(&token.principal, token.expires_at)?;
        token.last_use.record(self.clock.wall());
        Ok(principal)
    }

    pub(super) fn check_expiry(
        &self,
        principal: &Principal,
        expires_at: Option<Timestamp>,
    ) -> Result<Principal, AuthenticationError> {
        match expires_at {
            Some(expires_at) if expires_at <= self.clock.wall() => {
                Err(AuthenticationError::Unauthenticated(
                    format!("it expired at {}", expires_at.rfc3339()).into(),
                ))
            },
            Some(_) | None => Ok(principal.clone()),
        }
    }

    fn password_hash_of(&self, user: &Name) -> Option<Arc<str>> {
        let snapshot = self.directory.snapshot();
        snapshot.users.get(user)?.password_hash.clone()
    }

    async fn check_password(
        &self,
        user: &str,
        password: Secret,
        address: IpAddr,
    ) -> Result<(), AuthenticationError> {
        let snapshot = self.directory.snapshot();
        let cached_user = Name::parse(user).ok();
        let cached_user = cached_user.and_then(|user| snapshot.users.get(&user));
        let hash = cached_user.and_then(|cached_user| cached_user.password_hash.as_deref());

        let password = password.reveal().as_bytes().to_vec();
        let result = self.passwords.check(user, hash, password, address).await;
        result.map_err(|error| match error {
            PasswordError::Wrong => unauthenticated("the name or the password is wrong"),
            PasswordError::Busy => AuthenticationError::Throttled(BUSY_RETRY_AFTER),
            PasswordError::Throttled(remaining) => AuthenticationError::Throttled(remaining),
        })
    }

    /// Creates a session for an authenticated user.
    pub(super) async fn open_session(
        &self,
        user: Name,
        address: IpAddr,
        user_agent: Option<&str>,
    ) -> Result<NewSession, AuthenticationError> {
        let now = self.clock.wall();
        let user_agent = user_agent.unwrap_or_default().trim();
        let user_agent = user_agent.chars().filter(|c| !c.is_control());
        let user_agent: String = user_agent.take(AGENT_CHARACTERS_MAX).collect();

        let session = StoredSession {
            user,
            secret_hash: None,
            previous_hash: None,
            csrf_token: random_alphanumeric(ID_CHARACTERS),
            address: Some(address.to_canonical()),
            user_agent: Some(user_agent).filter(|user_agent| !user_agent.trim().is_empty()),
            created_at: now,
            expires_at: now,
        };
        let name = Name::parse(&random_alphanumeric(ID_CHARACTERS));
        let name = name.map_err(|error| Refused::Internal(error.to_string()))?;
        self.store_session(name, session, None).await
    }

    /// Stores a session with a new secret. Replaces `revision`, or creates the session if that is
    /// `None`.
    async fn store_session(
        &self,
        name: Name,
        mut session: StoredSession,
        revision: Option<u64>,
    ) -> Result<NewSession, AuthenticationError> {
        let secret = new_secret(Purpose::Session);
        let now = self.clock.wall();
        session.previous_hash = session
            .secret_hash
            .replace(hex::encode(hash_secret(&secret)));

        let snapshot = self.directory.snapshot();
        let cached_user = snapshot.users.get(&session.user);
        let uses_sso = cached_user.is_some_and(|cached_user| cached_user.uses_sso);
        let lifetime = if uses_sso {
            SSO_SESSION_LIFETIME_MAX
        } else {
            SESSION_LIFETIME_MAX
        };
        session.expires_at = (now + SESSION_IDLE_TIMEOUT).min(session.created_at + lifetime);

        let user = session.user.clone();
        let verb = match revision {
            None => Verb::Create(session.spec()),
            Some(_) => Verb::Replace(session.spec()),
        };
        let mut change = change(Kind::Session, &name, verb, user.as_str());
        change.conditions.if_match = revision.map(|revision| RevisionMatch::OneOf(vec![revision]));
        let outcome: Outcome = self.change(change).await?;

        let snapshot = self.directory.snapshot();
        let cached = snapshot.sessions.get(&name).cloned();
        // The local cache may lag. Do not make the login wait for it.
        let cached = cached.unwrap_or_else(|| {
            let cached_user = snapshot.users.get(&user);
            let permissions = cached_user.map(|cached_user| Arc::clone(&cached_user.permissions));
            Arc::new(CachedSession {
                principal: Principal {
                    name: Arc::from(user.as_str()),
                    auth_method: AuthMethod::Session(name.clone()),
                    permissions: permissions.unwrap_or_default(),
                },
                session,
                secret_created_at: now,
                revision: outcome.revision(),
            })
        });

        Ok(NewSession {
            session: to_session(&cached, false),
            secret: Secret::new(secret),
        })
    }
}

fn to_session(cached: &CachedSession, needs_rotation: bool) -> Session {
    Session {
        principal: cached.principal.clone(),
        csrf_token: Arc::from(cached.session.csrf_token.as_str()),
        expires_at: cached.session.expires_at,
        needs_rotation,
    }
}

pub(super) fn change(kind: Kind, name: &Name, verb: Verb, author: &str) -> Change {
    Change {
        kind,
        name: name.clone(),
        verb,
        conditions: Conditions::default(),
        caller: author.to_owned(),
    }
}

fn unauthenticated(reason: &'static str) -> AuthenticationError {
    AuthenticationError::Unauthenticated(reason.into())
}

fn random_alphanumeric(length: usize) -> String {
    let letters = rand::rng().sample_iter(Alphanumeric);
    letters.take(length).map(char::from).collect()
}
