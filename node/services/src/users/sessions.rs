//! Implements authentication for the API listeners.

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use rand::{Rng as _, distr::Alphanumeric};
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::{Change, ChangeError, Conditions, InvalidField, Kind, Outcome, RevisionMatch, Verb},
    ids::Name,
    time::Timestamp,
    users::{
        SESSION_IDLE_TIMEOUT, SESSION_LIFETIME_MAX, SSO_SESSION_LIFETIME_MAX, Session as Stored,
        password,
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
        self.local.clone()
    }

    fn key_file(&self) -> Option<&Path> {
        Some(&self.key_file)
    }

    fn token(&self, secret: &str) -> Result<Principal, AuthenticationError> {
        match secret::parse_purpose(secret) {
            Some(Purpose::Machine) if hash_secret(secret) == self.key => {
                return Ok(self.owner.clone());
            },
            Some(Purpose::Machine) => {
                let why = "this key belongs to another node, or to an earlier start of this one";
                return Err(unauthenticated(why));
            },
            Some(Purpose::Token) => {},
            Some(Purpose::Session) | None => {
                return Err(unauthenticated("this is not a valid token"));
            },
        }
        match self.directory.snapshot().find_by_secret(secret) {
            Some(CachedCredential::Token(pass)) => self.use_token(pass),
            Some(CachedCredential::Session { .. }) | None => {
                Err(unauthenticated("there is no such token"))
            },
        }
    }

    fn signer(&self, token: &str) -> Result<(Principal, Secret), AuthenticationError> {
        self.signer_of(token)
    }

    fn session(&self, secret: &str) -> Result<Session, AuthenticationError> {
        let known = self.directory.snapshot();
        let Some(CachedCredential::Session { visit, is_old }) = known.find_by_secret(secret) else {
            return Err(unauthenticated("the session has ended: log in again"));
        };
        let age = self.clock.wall().since(visit.since);
        if *is_old && age > ROTATION_GRACE_PERIOD {
            return Err(unauthenticated("the session's secret has changed"));
        }
        self.check_expiry(&visit.principal, Some(visit.session.ends_at))?;
        Ok(to_session(visit, !is_old && age > ROTATE_AFTER))
    }

    fn revalidate(&self, principal: &Principal) -> Result<Principal, AuthenticationError> {
        let known = self.directory.snapshot();
        match &principal.by {
            AuthMethod::Local | AuthMethod::Certificate(_) | AuthMethod::Anonymous => {
                Ok(principal.clone())
            },
            AuthMethod::Token(name) => match known.passes.get(name) {
                Some(pass) => self.use_token(pass),
                None => Err(unauthenticated("the token was revoked")),
            },
            AuthMethod::Session(name) => match known.visits.get(name) {
                Some(visit) => self.check_expiry(&visit.principal, Some(visit.session.ends_at)),
                None => Err(unauthenticated("the session has ended: log in again")),
            },
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.directory.changes()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async move {
            let latest = self.records.catch_up().await?;
            self.directory.wait_for_revision(latest).await;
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
            let user = user.filter(|user| self.directory.snapshot().people.get(user).is_some());
            let password = user.as_ref().and_then(|user| self.password_of(user));
            self.check_password(&login.name, login.password, login.address)
                .await?;
            let user = user.ok_or_else(|| unauthenticated("the name or the password is wrong"))?;
            let new = self.open_session(user.clone(), login.address, login.agent.as_deref());
            let new = new.await?;
            // A password change ends all sessions, but misses one that is created concurrently with
            // the old password.
            self.catch_up().await?;
            if self.password_of(&user) != password {
                if let AuthMethod::Session(id) = &new.session.principal.by {
                    self.end_session(id).await?;
                }
                return Err(unauthenticated("the password was changed meanwhile"));
            }
            Ok(new)
        })
    }

    fn login_by_link(
        &self,
        login: LinkLogin,
    ) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(self.follow_link(login))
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
        Box::pin(self.sign_on(callback))
    }

    fn rotate<'a>(
        &'a self,
        secret: &'a str,
    ) -> BoxFuture<'a, Result<NewSession, AuthenticationError>> {
        Box::pin(async move {
            self.session(secret)?;
            let known = self.directory.snapshot();
            let Some(CachedCredential::Session {
                visit,
                is_old: false,
            }) = known.find_by_secret(secret)
            else {
                return Err(unauthenticated("the session's secret has changed"));
            };
            let AuthMethod::Session(name) = &visit.principal.by else {
                return Err(unauthenticated("there is no such session"));
            };
            let session = visit.session.clone();
            self.store_session(name.clone(), session, Some(visit.revision))
                .await
        })
    }

    fn sessions(&self, user: Option<&str>) -> Vec<SessionView> {
        let (known, now) = (self.directory.snapshot(), self.clock.wall());
        let visits = known.visits.iter().filter(|(_, visit)| {
            user.is_none_or(|user| visit.session.user.as_str() == user)
                && now < visit.session.ends_at
        });
        visits
            .map(|(id, visit)| SessionView {
                id: id.clone(),
                user: visit.session.user.clone(),
                address: visit.session.address,
                agent: visit.session.agent.clone(),
                made_at: visit.session.made_at,
                ends_at: visit.session.ends_at,
            })
            .collect()
    }

    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, AuthenticationError>> {
        Box::pin(async move {
            let ended = self.change(change(Kind::Session, id, Verb::Delete, id.as_str()));
            match ended.await {
                Ok(_) => Ok(true),
                Err(Refused::Rejected(ChangeError::NotFound(..))) => Ok(false),
                Err(refused) => Err(refused.into()),
            }
        })
    }

    fn change_password(
        &self,
        asked: PasswordChange,
    ) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async move {
            let known = self.directory.snapshot();
            let AuthMethod::Session(id) = &asked.principal.by else {
                return Err(unauthenticated(
                    "only a logged-in user can change their own password",
                ));
            };
            let visit = known.visits.get(id);
            let visit =
                visit.ok_or_else(|| unauthenticated("the session has ended: log in again"))?;
            let user = &visit.session.user;
            self.check_password(user.as_str(), asked.present, asked.address)
                .await?;
            let next = asked.next.reveal();
            password::check(user.as_str(), next).map_err(|weak| {
                AuthenticationError::Invalid(InvalidField {
                    pointer: "/next".to_owned(),
                    detail: weak.to_string(),
                })
            })?;
            let hash = self.checks.hashes().hash(next.as_bytes().to_vec()).await;
            let hash = hash.map_err(|_busy| AuthenticationError::Throttled(BUSY_RETRY_AFTER))?;
            let patch = Verb::Merge(format!(r#"{{"password":"{hash}"}}"#));
            self.change(change(Kind::User, user, patch, user.as_str()))
                .await?;
            // The password change deleted all sessions. Restore this one.
            let same = Verb::Create(visit.session.spec());
            self.change(change(Kind::Session, id, same, user.as_str()))
                .await?;
            Ok(())
        })
    }
}

impl UserService {
    /// Checks expiry and records the use of a token by a request or an open stream.
    fn use_token(&self, pass: &CachedToken) -> Result<Principal, AuthenticationError> {
        let principal = self.check_expiry(&pass.principal, pass.expires_at)?;
        pass.used.record(self.clock.wall());
        Ok(principal)
    }

    pub(super) fn check_expiry(
        &self,
        principal: &Principal,
        end: Option<Timestamp>,
    ) -> Result<Principal, AuthenticationError> {
        match end {
            Some(end) if end <= self.clock.wall() => Err(AuthenticationError::Unauthenticated(
                format!("it expired at {}", end.rfc3339()).into(),
            )),
            Some(_) | None => Ok(principal.clone()),
        }
    }

    fn password_of(&self, user: &Name) -> Option<Arc<str>> {
        let known = self.directory.snapshot();
        known.people.get(user)?.password.clone()
    }

    async fn check_password(
        &self,
        user: &str,
        password: Secret,
        from: IpAddr,
    ) -> Result<(), AuthenticationError> {
        let known = self.directory.snapshot();
        let person = Name::parse(user).ok();
        let person = person.and_then(|user| known.people.get(&user));
        let hash = person.and_then(|person| person.password.as_deref());
        let password = password.reveal().as_bytes().to_vec();
        let checked = self.checks.check(user, hash, password, from).await;
        checked.map_err(|refused| match refused {
            PasswordError::Wrong => unauthenticated("the name or the password is wrong"),
            PasswordError::Busy => AuthenticationError::Throttled(BUSY_RETRY_AFTER),
            PasswordError::Throttled(left) => AuthenticationError::Throttled(left),
        })
    }

    /// Creates a session for an authenticated user.
    pub(super) async fn open_session(
        &self,
        user: Name,
        address: IpAddr,
        agent: Option<&str>,
    ) -> Result<NewSession, AuthenticationError> {
        let now = self.clock.wall();
        let agent = agent.unwrap_or_default().trim();
        let agent = agent.chars().filter(|c| !c.is_control());
        let agent: String = agent.take(AGENT_CHARACTERS_MAX).collect();
        let session = Stored {
            user,
            secret: None,
            previous: None,
            csrf: random_alphanumeric(ID_CHARACTERS),
            address: Some(address.to_canonical()),
            agent: Some(agent).filter(|agent| !agent.trim().is_empty()),
            made_at: now,
            ends_at: now,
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
        mut session: Stored,
        revision: Option<u64>,
    ) -> Result<NewSession, AuthenticationError> {
        let secret = new_secret(Purpose::Session);
        let now = self.clock.wall();
        session.previous = session.secret.replace(hex::encode(hash_secret(&secret)));
        let known = self.directory.snapshot();
        let person = known.people.get(&session.user);
        let is_signed_on = person.is_some_and(|person| person.is_signed_on);
        let life = if is_signed_on {
            SSO_SESSION_LIFETIME_MAX
        } else {
            SESSION_LIFETIME_MAX
        };
        session.ends_at = (now + SESSION_IDLE_TIMEOUT).min(session.made_at + life);
        let user = session.user.clone();
        let verb = match revision {
            None => Verb::Create(session.spec()),
            Some(_) => Verb::Replace(session.spec()),
        };
        let mut change = change(Kind::Session, &name, verb, user.as_str());
        change.conditions.matches = revision.map(|revision| RevisionMatch::OneOf(vec![revision]));
        let outcome: Outcome = self.change(change).await?;
        let known = self.directory.snapshot();
        let visit = known.visits.get(&name).cloned();
        // The local cache may lag. Do not make the login wait for it.
        let visit = visit.unwrap_or_else(|| {
            let person = known.people.get(&user);
            let rights = person.map(|person| Arc::clone(&person.rights));
            Arc::new(CachedSession {
                principal: Principal {
                    name: Arc::from(user.as_str()),
                    by: AuthMethod::Session(name.clone()),
                    rights: rights.unwrap_or_default(),
                },
                session,
                since: now,
                revision: outcome.revision(),
            })
        });
        Ok(NewSession {
            session: to_session(&visit, false),
            secret: Secret::new(secret),
        })
    }
}

fn to_session(visit: &CachedSession, is_due: bool) -> Session {
    Session {
        principal: visit.principal.clone(),
        csrf: Arc::from(visit.session.csrf.as_str()),
        ends_at: visit.session.ends_at,
        is_due,
    }
}

pub(super) fn change(kind: Kind, name: &Name, verb: Verb, by: &str) -> Change {
    Change {
        kind,
        name: name.clone(),
        verb,
        conditions: Conditions::default(),
        by: by.to_owned(),
    }
}

fn unauthenticated(why: &'static str) -> AuthenticationError {
    AuthenticationError::Unauthenticated(why.into())
}

fn random_alphanumeric(characters: usize) -> String {
    let letters = rand::rng().sample_iter(Alphanumeric);
    letters.take(characters).map(char::from).collect()
}
