//! A few people, tokens and sessions in memory.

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
    access::{Rights, Selector},
    catalog::Fault,
    ids::Name,
    time::Timestamp,
};
use umbel_http::{
    Limits,
    auth::{Guard, Strangers},
    router,
    server::Origin,
};
use umbel_services::{
    access::{Principal, Proof},
    users::{Denied, Gatekeeper, Login, NewSession, PasswordChange, Secret, Session, SessionView},
};

use crate::node::{NOW, TestNode};

pub const PASSWORD: &str = "correct horse battery";
const HOUR: u64 = 3_600_000;

/// Knows everybody whom a test names.
#[derive(Default)]
pub struct People {
    tokens: Mutex<BTreeMap<String, Principal>>,
    sessions: Mutex<BTreeMap<String, Session>>,
    changes: watch::Sender<u64>,
    wrong_tries: Mutex<u64>,
    pub is_due: std::sync::atomic::AtomicBool,
    /// What this node hears when it asks the others: of a token that was made elsewhere, of nothing new, or nothing.
    pub late: Mutex<Option<Result<Option<&'static str>, Denied>>>,
}

fn name(text: &str) -> Name {
    Name::parse(text).expect("a name")
}

pub fn role(role: &str) -> Rights {
    Rights::built_in(role).expect("a role")
}

pub fn at_hq() -> Rights {
    role("operator").among(&Selector::parse("site:hq").expect("a query"))
}

impl People {
    /// A token for these rights, and what to send with it.
    pub fn token(&self, about: &str, rights: Rights) -> (&'static str, String) {
        let secret = format!("umbel_pat_{about}");
        let principal = Principal {
            name: format!("token:{about}").into(),
            by: Proof::Token(name(about)),
            rights: Arc::new(rights),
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

    fn begin(&self, user: &str, number: usize) -> NewSession {
        let secret = format!("umbel_ses_{user}_{number}");
        let session = Session {
            principal: Principal {
                name: user.into(),
                by: Proof::Session(name(&format!("s{number}"))),
                rights: Arc::new(role("admin")),
            },
            csrf: "one-token".into(),
            ends_at: Timestamp::from_millis(NOW.millis() + HOUR),
            is_due: false,
        };
        let mut sessions = self.sessions.lock().expect("no panic");
        sessions.insert(secret.clone(), session.clone());
        NewSession {
            session,
            secret: Secret::new(secret),
        }
    }
}

fn unproven<T>(why: &'static str) -> Result<T, Denied> {
    Err(Denied::Unproven(why.into()))
}

impl Gatekeeper for People {
    fn local(&self) -> Principal {
        Strangers::default().local()
    }

    fn token(&self, secret: &str) -> Result<Principal, Denied> {
        let tokens = self.tokens.lock().expect("no panic");
        let known = tokens.get(secret).cloned();
        known.map_or_else(|| unproven("there is no such token"), Ok)
    }

    fn session(&self, secret: &str) -> Result<Session, Denied> {
        let sessions = self.sessions.lock().expect("no panic");
        let Some(session) = sessions.get(secret) else {
            return unproven("the session is over");
        };
        Ok(Session {
            is_due: self.is_due.load(std::sync::atomic::Ordering::Relaxed),
            ..session.clone()
        })
    }

    fn again(&self, principal: &Principal) -> Result<Principal, Denied> {
        let tokens = self.tokens.lock().expect("no panic");
        let sessions = self.sessions.lock().expect("no panic");
        let sessions = sessions.values().map(|session| &session.principal);
        let mut known = tokens.values().chain(sessions);
        let known = known.find(|known| known.by == principal.by);
        known.map_or_else(|| unproven("it is gone"), |known| Ok(known.clone()))
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Denied>> {
        let late = self.late.lock().expect("no panic").take();
        let late = late.unwrap_or(Ok(None));
        let known = late.map(|late| {
            if let Some(about) = late {
                self.token(about, role("viewer"));
            }
        });
        Box::pin(std::future::ready(known))
    }

    fn login(&self, login: Login) -> BoxFuture<'_, Result<NewSession, Denied>> {
        let mut wrong = self.wrong_tries.lock().expect("no panic");
        let result = if *wrong > 2 {
            Err(Denied::Wait(Duration::from_millis(7_001)))
        } else if login.password.reveal() == PASSWORD {
            let number = self.sessions.lock().expect("no panic").len();
            Ok(self.begin(&login.name, number))
        } else {
            *wrong += 1;
            unproven("wrong name or password")
        };
        Box::pin(std::future::ready(result))
    }

    fn rotate<'a>(&'a self, secret: &'a str) -> BoxFuture<'a, Result<NewSession, Denied>> {
        let session = self.session(secret);
        let fresh = session.map(|session| self.begin(&session.principal.name, 99));
        Box::pin(std::future::ready(fresh))
    }

    fn sessions(&self, user: Option<&str>) -> Vec<SessionView> {
        let sessions = self.sessions.lock().expect("no panic");
        let all = sessions.values().filter_map(|session| {
            let Proof::Session(id) = &session.principal.by else {
                return None;
            };
            Some(SessionView {
                id: id.clone(),
                user: name(&session.principal.name),
                address: Some(Ipv4Addr::LOCALHOST.into()),
                agent: None,
                made_at: NOW,
                ends_at: session.ends_at,
            })
        });
        all.filter(|session| user.is_none_or(|user| user == session.user.as_str()))
            .collect()
    }

    fn end_session<'a>(&'a self, id: &'a Name) -> BoxFuture<'a, Result<bool, Denied>> {
        let mut sessions = self.sessions.lock().expect("no panic");
        let before = sessions.len();
        sessions.retain(|_, session| session.principal.by != Proof::Session(id.clone()));
        self.changes.send_modify(|count| *count += 1);
        Box::pin(std::future::ready(Ok(sessions.len() < before)))
    }

    fn change_password(&self, change: PasswordChange) -> BoxFuture<'_, Result<(), Denied>> {
        let result = if change.present.reveal() != PASSWORD {
            unproven("wrong name or password")
        } else if change.next.reveal().len() < 10 {
            Err(Denied::Invalid(Fault {
                pointer: "/next".to_owned(),
                detail: "too short".to_owned(),
            }))
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }
}

/// Our API behind TLS, as somebody far away finds it.
pub struct Door {
    pub node: TestNode,
    pub people: Arc<People>,
    pub router: Router,
    _stop: watch::Sender<bool>,
}

impl Door {
    pub async fn new() -> Self {
        Self::with_quota(10_000).await
    }

    pub async fn with_quota(requests_per_minute: u32) -> Self {
        let (node, people) = (TestNode::new().await, Arc::new(People::default()));
        let (stop, stopped) = watch::channel(false);
        let gatekeeper = Arc::<People>::clone(&people);
        let guard = Guard::secure(
            gatekeeper,
            Arc::clone(&node.services.identity),
            requests_per_minute,
        );

        let router = router(
            Arc::clone(&node.services),
            guard,
            &Limits::default(),
            stopped,
        );
        let far = Ipv4Addr::new(192, 0, 2, 7).into();
        Self {
            node,
            people,
            router: router.layer(Extension(Origin(far))),
            _stop: stop,
        }
    }

    /// The same for a device that shows its certificate.
    pub fn as_device(&self, name: &str) -> Router {
        self.router.clone().layer(Extension(self.node.peer(name)))
    }
}
