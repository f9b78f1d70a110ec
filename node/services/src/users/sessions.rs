//! What the doors of the API ask.

use std::{net::IpAddr, path::Path, sync::Arc, time::Duration};

use rand::{Rng as _, distr::Alphanumeric};
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::{Change, Conditions, Fault, Kind, Outcome, Rejected, Tags, Verb},
    ids::Name,
    time::Timestamp,
    users::{
        IDLE_MAX, LIFE_MAX, SIGNED_ON_MAX, Session as Stored, password,
        secret::{self, Purpose},
    },
};

use super::{
    UserService,
    directory::{Pass, Proven, Visit, hashed},
    gatekeeper::{
        Authorization, Callback, Denied, Gatekeeper, LinkLogin, Login, NewSession, PasswordChange,
        Secret, Session, SessionView,
    },
    new_secret,
    password_checks::PasswordError,
};
use crate::{
    access::{Principal, Proof},
    catalog::Refused,
};

/// Age at which a session gets another secret.
const ROTATE_AFTER: Duration = Duration::from_hours(1);
/// How long the secret before still counts: requests with it may be on their way.
const OLD_GOOD_FOR: Duration = Duration::from_secs(30);
/// Characters of a session's public id.
const ID_CHARACTERS: usize = 20;
/// What is kept of what a client calls itself.
const AGENT_CHARACTERS_MAX: usize = 200;
/// How long to wait when too many passwords are being checked.
const BUSY_FOR: Duration = Duration::from_secs(1);

impl Gatekeeper for UserService {
    fn local(&self) -> Principal {
        self.local.clone()
    }

    fn key_file(&self) -> Option<&Path> {
        Some(&self.key_file)
    }

    fn token(&self, secret: &str) -> Result<Principal, Denied> {
        match secret::read(secret) {
            Some(Purpose::Machine) if hashed(secret) == self.key => return Ok(self.owner.clone()),
            Some(Purpose::Machine) => {
                let why = "this key belongs to another node, or to an earlier start of this one";
                return Err(unproven(why));
            },
            Some(Purpose::Token) => {},
            Some(Purpose::Session) | None => return Err(unproven("this is not a valid token")),
        }
        match self.directory.known().proven(secret) {
            Some(Proven::Pass(pass)) => self.uses(pass),
            Some(Proven::Visit { .. }) | None => Err(unproven("there is no such token")),
        }
    }

    fn signer(&self, token: &str) -> Result<(Principal, Secret), Denied> {
        self.signer_of(token)
    }

    fn session(&self, secret: &str) -> Result<Session, Denied> {
        let known = self.directory.known();
        let Some(Proven::Visit { visit, is_old }) = known.proven(secret) else {
            return Err(unproven("the session has ended: log in again"));
        };
        let age = self.clock.wall().since(visit.since);
        if *is_old && age > OLD_GOOD_FOR {
            return Err(unproven("the session's secret has changed"));
        }
        self.in_time(&visit.principal, Some(visit.session.ends_at))?;
        Ok(shown(visit, !is_old && age > ROTATE_AFTER))
    }

    fn again(&self, principal: &Principal) -> Result<Principal, Denied> {
        let known = self.directory.known();
        match &principal.by {
            Proof::Local | Proof::Certificate(_) | Proof::Nothing => Ok(principal.clone()),
            Proof::Token(name) => match known.passes.get(name) {
                Some(pass) => self.uses(pass),
                None => Err(unproven("the token was revoked")),
            },
            Proof::Session(name) => match known.visits.get(name) {
                Some(visit) => self.in_time(&visit.principal, Some(visit.session.ends_at)),
                None => Err(unproven("the session has ended: log in again")),
            },
        }
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.directory.changes()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async move {
            let latest = self.records.catch_up().await?;
            self.directory.knows(latest).await;
            Ok(())
        })
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async move {
            let is_current = self.freshness.confirm().await;
            is_current
                .then_some(())
                .ok_or_else(|| Refused::NoQuorum.into())
        })
    }

    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(async move {
            // It will be written down, so the cluster has to be there anyway; and a user may have been made a moment ago.
            self.catch_up().await?;
            let user = Name::parse(&login.name).ok();
            let user = user.filter(|user| self.directory.known().people.get(user).is_some());
            let password = user.as_ref().and_then(|user| self.password_of(user));
            self.check(&login.name, login.password, login.address)
                .await?;
            let user = user.ok_or_else(|| unproven("the name or the password is wrong"))?;
            let new = self.open(user.clone(), login.address, login.agent.as_deref());
            let new = new.await?;
            // Another password ends all sessions: not one that began with the old one a moment later.
            self.catch_up().await?;
            if self.password_of(&user) != password {
                if let Proof::Session(id) = &new.session.principal.by {
                    self.end_session(id).await?;
                }
                return Err(unproven("the password was changed meanwhile"));
            }
            Ok(new)
        })
    }

    fn login_by_link(&self, login: LinkLogin) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(self.follow_link(login))
    }

    fn has_provider(&self) -> bool {
        self.oidc.is_some()
    }

    fn authorize(&self, origin: String) -> BoxFuture<'_, Result<Authorization, Denied>> {
        Box::pin(async move { self.provider()?.authorize(&origin).await })
    }

    fn callback(&self, callback: Callback) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(self.sign_on(callback))
    }

    fn rotate<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, Result<NewSession, Denied>> {
        Box::pin(async move {
            self.session(secret)?;
            let known = self.directory.known();
            let Some(Proven::Visit {
                visit,
                is_old: false,
            }) = known.proven(secret)
            else {
                return Err(unproven("the session's secret has changed"));
            };
            let Proof::Session(name) = &visit.principal.by else {
                return Err(unproven("there is no such session"));
            };
            let session = visit.session.clone();
            self.begin(name.clone(), session, Some(visit.revision))
                .await
        })
    }

    fn sessions(&self, user: Option<&str>) -> Vec<SessionView> {
        let (known, now) = (self.directory.known(), self.clock.wall());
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

    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, Denied>> {
        Box::pin(async move {
            let ended = self.change(change(Kind::Session, id, Verb::Delete, id.as_str()));
            match ended.await {
                Ok(_) => Ok(true),
                Err(Refused::Rejected(Rejected::NotFound(..))) => Ok(false),
                Err(refused) => Err(refused.into()),
            }
        })
    }

    fn change_password(&self, asked: PasswordChange) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async move {
            let known = self.directory.known();
            let Proof::Session(id) = &asked.principal.by else {
                return Err(unproven(
                    "only a logged-in user can change their own password",
                ));
            };
            let visit = known.visits.get(id);
            let visit = visit.ok_or_else(|| unproven("the session has ended: log in again"))?;
            let user = &visit.session.user;
            self.check(user.as_str(), asked.present, asked.address)
                .await?;
            let next = asked.next.reveal();
            password::check(user.as_str(), next).map_err(|weak| {
                Denied::Invalid(Fault {
                    pointer: "/next".to_owned(),
                    detail: weak.to_string(),
                })
            })?;
            let hash = self.checks.hashes().hash(next.as_bytes().to_vec()).await;
            let hash = hash.map_err(|_busy| Denied::Wait(BUSY_FOR))?;
            let patch = Verb::Merge(format!(r#"{{"password":"{hash}"}}"#));
            self.change(change(Kind::User, user, patch, user.as_str()))
                .await?;
            // All sessions went with the password: this one comes back as it was.
            let same = Verb::Create(visit.session.spec());
            self.change(change(Kind::Session, id, same, user.as_str()))
                .await?;
            Ok(())
        })
    }
}

impl UserService {
    /// A token that is shown, or whose stream is open.
    fn uses(&self, pass: &Pass) -> Result<Principal, Denied> {
        let principal = self.in_time(&pass.principal, pass.expires_at)?;
        pass.used.at(self.clock.wall());
        Ok(principal)
    }

    pub(super) fn in_time(
        &self,
        principal: &Principal,
        end: Option<Timestamp>,
    ) -> Result<Principal, Denied> {
        match end {
            Some(end) if end <= self.clock.wall() => Err(Denied::Unproven(
                format!("it expired at {}", end.rfc3339()).into(),
            )),
            Some(_) | None => Ok(principal.clone()),
        }
    }

    fn password_of(&self, user: &Name) -> Option<Arc<str>> {
        let known = self.directory.known();
        known.people.get(user)?.password.clone()
    }

    async fn check(&self, user: &str, password: Secret, from: IpAddr) -> Result<(), Denied> {
        let known = self.directory.known();
        let person = Name::parse(user).ok();
        let person = person.and_then(|user| known.people.get(&user));
        let hash = person.and_then(|person| person.password.as_deref());
        let password = password.reveal().as_bytes().to_vec();
        let checked = self.checks.check(user, hash, password, from).await;
        checked.map_err(|refused| match refused {
            PasswordError::Wrong => unproven("the name or the password is wrong"),
            PasswordError::Busy => Denied::Wait(BUSY_FOR),
            PasswordError::TooSoon(left) => Denied::Wait(left),
        })
    }

    /// Begins a session of somebody who proved who they are.
    pub(super) async fn open(
        &self,
        user: Name,
        address: IpAddr,
        agent: Option<&str>,
    ) -> Result<NewSession, Denied> {
        let now = self.clock.wall();
        let agent = agent.unwrap_or_default().trim();
        let agent = agent.chars().filter(|c| !c.is_control());
        let agent: String = agent.take(AGENT_CHARACTERS_MAX).collect();
        let session = Stored {
            user,
            secret: None,
            previous: None,
            csrf: random(ID_CHARACTERS),
            address: Some(address.to_canonical()),
            agent: Some(agent).filter(|agent| !agent.trim().is_empty()),
            made_at: now,
            ends_at: now,
        };
        let name = Name::parse(&random(ID_CHARACTERS));
        let name = name.map_err(|error| Refused::Internal(error.to_string()))?;
        self.begin(name, session, None).await
    }

    /// Gives a session a new secret: a new one, or the one of this revision.
    async fn begin(
        &self,
        name: Name,
        mut session: Stored,
        revision: Option<u64>,
    ) -> Result<NewSession, Denied> {
        let secret = new_secret(Purpose::Session);
        let now = self.clock.wall();
        session.previous = session.secret.replace(hex::encode(hashed(&secret)));
        let known = self.directory.known();
        let person = known.people.get(&session.user);
        let is_signed_on = person.is_some_and(|person| person.is_signed_on);
        let life = if is_signed_on {
            SIGNED_ON_MAX
        } else {
            LIFE_MAX
        };
        session.ends_at = (now + IDLE_MAX).min(session.made_at + life);
        let user = session.user.clone();
        let verb = match revision {
            None => Verb::Create(session.spec()),
            Some(_) => Verb::Replace(session.spec()),
        };
        let mut change = change(Kind::Session, &name, verb, user.as_str());
        change.conditions.matches = revision.map(|revision| Tags::OneOf(vec![revision]));
        let outcome: Outcome = self.change(change).await?;
        let known = self.directory.known();
        let visit = known.visits.get(&name).cloned();
        // Another node may know it first; whoever logs in does not wait for this one.
        let visit = visit.unwrap_or_else(|| {
            let person = known.people.get(&user);
            let rights = person.map(|person| Arc::clone(&person.rights));
            Arc::new(Visit {
                principal: Principal {
                    name: Arc::from(user.as_str()),
                    by: Proof::Session(name.clone()),
                    rights: rights.unwrap_or_default(),
                },
                session,
                since: now,
                revision: outcome.revision(),
            })
        });
        Ok(NewSession {
            session: shown(&visit, false),
            secret: Secret::new(secret),
        })
    }
}

fn shown(visit: &Visit, is_due: bool) -> Session {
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

fn unproven(why: &'static str) -> Denied {
    Denied::Unproven(why.into())
}

fn random(characters: usize) -> String {
    let letters = rand::rng().sample_iter(Alphanumeric);
    letters.take(characters).map(char::from).collect()
}
