//! In-memory users, tokens and sessions.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Extension, Router};
use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    access::{Permissions, Selector},
    catalog::InvalidField,
    ids::Name,
    time::Timestamp,
};
use umbel_http::{
    Limits,
    auth::{Guard, LocalOnlyGatekeeper},
    router,
    server::ClientAddress,
};
use umbel_services::{
    access::{AuthMethod, Principal},
    users::{
        AuthenticationError, Gatekeeper, Login, NewSession, PasswordChange, Secret, Session,
        SessionView,
    },
};

use crate::node::{NOW, TestNode};

pub const PASSWORD: &str = "correct horse battery";
const HOUR: u64 = 3_600_000;

/// A mock `Gatekeeper` that holds the tokens and sessions of a test.
#[derive(Default)]
pub struct MockAuthenticator {
    tokens: Mutex<BTreeMap<String, Principal>>,
    sessions: Mutex<BTreeMap<String, Session>>,
    changes: watch::Sender<u64>,
    wrong_tries: Mutex<u64>,
    pub is_due: std::sync::atomic::AtomicBool,
    /// Result of the next `catch_up`: a token created on another node, no change, or an error.
    pub late: Mutex<Option<Result<Option<&'static str>, AuthenticationError>>>,
}

fn name(text: &str) -> Name {
    Name::parse(text).expect("a name")
}

pub fn role(role: &str) -> Permissions {
    Permissions::built_in(role).expect("a role")
}

pub fn hq_operator() -> Permissions {
    role("operator").scoped_to(&Selector::parse("site:hq").expect("a query"))
}

impl MockAuthenticator {
    /// Creates a token with these permissions and returns its `Authorization` header.
    pub fn token(&self, token_name: &str, permissions: Permissions) -> (&'static str, String) {
        let secret = format!("umbel_pat_{token_name}");
        let principal = Principal {
            name: format!("token:{token_name}").into(),
            auth_method: AuthMethod::Token(name(token_name)),
            permissions: Arc::new(permissions),
        };
        let mut tokens = self.tokens.lock().expect("no panic");
        tokens.insert(secret.clone(), principal);
        self.changes.send_modify(|count| *count += 1);
        ("authorization", format!("Bearer {secret}"))
    }

    pub fn revoke(&self, about: &str) {
        let mut tokens = self.tokens.lock().expect("no panic");
        tokens.remove(&format!("umbel_pat_{about}"));
        self.changes.send_modify(|count| *count += 1);
    }

    fn create_session(&self, user: &str, number: usize) -> NewSession {
        let secret = format!("umbel_ses_{user}_{number}");
        let session = Session {
            principal: Principal {
                name: user.into(),
                auth_method: AuthMethod::Session(name(&format!("s{number}"))),
                permissions: Arc::new(role("admin")),
            },
            csrf_token: "one-token".into(),
            expires_at: Timestamp::from_millis(NOW.millis() + HOUR),
            needs_rotation: false,
        };
        let mut sessions = self.sessions.lock().expect("no panic");
        sessions.insert(secret.clone(), session.clone());
        NewSession {
            session,
            secret: Secret::new(secret),
        }
    }
}

fn unauthenticated<T>(reason: &'static str) -> Result<T, AuthenticationError> {
    Err(AuthenticationError::Unauthenticated(reason.into()))
}

impl Gatekeeper for MockAuthenticator {
    fn local(&self) -> Principal {
        LocalOnlyGatekeeper::default().local()
    }

    fn token(&self, secret: &str) -> Result<Principal, AuthenticationError> {
        let tokens = self.tokens.lock().expect("no panic");
        let principal = tokens.get(secret).cloned();
        principal.map_or_else(|| unauthenticated("there is no such token"), Ok)
    }

    fn session(&self, secret: &str) -> Result<Session, AuthenticationError> {
        let sessions = self.sessions.lock().expect("no panic");
        let Some(session) = sessions.get(secret) else {
            return unauthenticated("the session is over");
        };
        Ok(Session {
            needs_rotation: self.is_due.load(std::sync::atomic::Ordering::Relaxed),
            ..session.clone()
        })
    }

    fn revalidate(&self, principal: &Principal) -> Result<Principal, AuthenticationError> {
        let tokens = self.tokens.lock().expect("no panic");
        let sessions = self.sessions.lock().expect("no panic");
        let sessions = sessions.values().map(|session| &session.principal);
        let mut stored = tokens.values().chain(sessions);
        let stored = stored.find(|stored| stored.auth_method == principal.auth_method);
        stored.map_or_else(
            || unauthenticated("it is gone"),
            |stored| Ok(stored.clone()),
        )
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        let pending = self.late.lock().expect("no panic").take();
        let pending = pending.unwrap_or(Ok(None));
        let result = pending.map(|pending| {
            if let Some(token_name) = pending {
                self.token(token_name, role("viewer"));
            }
        });
        Box::pin(std::future::ready(result))
    }

    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        let mut wrong = self.wrong_tries.lock().expect("no panic");
        let result = if *wrong > 2 {
            Err(AuthenticationError::Throttled(Duration::from_millis(7_001)))
        } else if login.password.reveal() == PASSWORD {
            let number = self.sessions.lock().expect("no panic").len();
            Ok(self.create_session(&login.name, number))
        } else {
            *wrong += 1;
            unauthenticated("wrong name or password")
        };
        Box::pin(std::future::ready(result))
    }

    fn rotate<'a>(
        &'a self,
        secret: &'a str,
    ) -> BoxFuture<'a, Result<NewSession, AuthenticationError>> {
        let session = self.session(secret);
        let fresh = session.map(|session| self.create_session(&session.principal.name, 99));
        Box::pin(std::future::ready(fresh))
    }

    fn sessions(&self, user: Option<&str>) -> Vec<SessionView> {
        let sessions = self.sessions.lock().expect("no panic");
        let all = sessions.values().filter_map(|session| {
            let AuthMethod::Session(id) = &session.principal.auth_method else {
                return None;
            };
            Some(SessionView {
                id: id.clone(),
                user: name(&session.principal.name),
                address: Some(Ipv4Addr::LOCALHOST.into()),
                user_agent: None,
                created_at: NOW,
                expires_at: session.expires_at,
            })
        });
        all.filter(|session| user.is_none_or(|user| user == session.user.as_str()))
            .collect()
    }

    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, AuthenticationError>> {
        let mut sessions = self.sessions.lock().expect("no panic");
        let before = sessions.len();
        sessions
            .retain(|_, session| session.principal.auth_method != AuthMethod::Session(id.clone()));
        self.changes.send_modify(|count| *count += 1);
        Box::pin(std::future::ready(Ok(sessions.len() < before)))
    }

    fn change_password(
        &self,
        change: PasswordChange,
    ) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        let result = if change.current_password.reveal() != PASSWORD {
            unauthenticated("wrong name or password")
        } else if change.new_password.reveal().len() < 10 {
            Err(AuthenticationError::Invalid(InvalidField {
                pointer: "/next".to_owned(),
                detail: "too short".to_owned(),
            }))
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }
}

/// The API on a TLS listener, as a remote caller sees it.
pub struct SecureApi {
    pub node: TestNode,
    pub people: Arc<MockAuthenticator>,
    pub router: Router,
    _stop: watch::Sender<bool>,
}

impl SecureApi {
    pub async fn new() -> Self {
        Self::with_quota(10_000).await
    }

    pub async fn with_quota(requests_per_minute: u32) -> Self {
        let (node, people) = (
            TestNode::new().await,
            Arc::new(MockAuthenticator::default()),
        );
        let (stop, stopped) = watch::channel(false);
        let authenticator = Arc::<MockAuthenticator>::clone(&people);
        let guard = Guard::secure(
            authenticator,
            Arc::clone(&node.services.identity),
            requests_per_minute,
        );

        let router = router(
            Arc::clone(&node.services),
            guard,
            &Limits::default(),
            stopped,
        );
        let remote_ip = Ipv4Addr::new(192, 0, 2, 7).into();
        Self {
            node,
            people,
            router: router.layer(Extension(ClientAddress(remote_ip))),
            _stop: stop,
        }
    }

    /// Returns a router whose requests carry the certificate of this device.
    pub fn as_device(&self, name: &str) -> Router {
        self.router.clone().layer(Extension(self.node.peer(name)))
    }
}
