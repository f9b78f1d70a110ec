//! A node on which nobody is known: whoever is on its machine uses it, and nobody else comes in.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{access::Rights, ids::Name};
use umbel_services::{
    access::{Principal, Proof},
    users::{Denied, Gatekeeper, Login, NewSession, PasswordChange, Session, SessionView},
};

/// See the module.
pub struct Strangers {
    local: Principal,
    changes: watch::Sender<u64>,
}

impl Default for Strangers {
    fn default() -> Self {
        let local = Principal {
            name: Arc::from("local"),
            by: Proof::Local,
            rights: Arc::new(Rights::everything()),
        };
        Self {
            local,
            changes: watch::Sender::new(0),
        }
    }
}

fn unknown<T>() -> Result<T, Denied> {
    Err(Denied::Unproven("this node has no users".into()))
}

impl Gatekeeper for Strangers {
    fn local(&self) -> Principal {
        self.local.clone()
    }

    fn token(&self, _secret: &str) -> Result<Principal, Denied> {
        unknown()
    }

    fn session(&self, _secret: &str) -> Result<Session, Denied> {
        unknown()
    }

    fn again(&self, principal: &Principal) -> Result<Principal, Denied> {
        Ok(principal.clone())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn login(&self, _login: Login) -> BoxFuture<'_, Result<NewSession, Denied>> {
        Box::pin(async { unknown() })
    }

    fn rotate<'a>(&'a self, _secret: &'a str) -> BoxFuture<'a, Result<NewSession, Denied>> {
        Box::pin(async { unknown() })
    }

    fn sessions(&self, _user: Option<&str>) -> Vec<SessionView> {
        Vec::new()
    }

    fn end_session<'a>(&'a self, _id: &'a Name) -> BoxFuture<'a, Result<bool, Denied>> {
        Box::pin(async { Ok(false) })
    }

    fn change_password(&self, _change: PasswordChange) -> BoxFuture<'_, Result<(), Denied>> {
        Box::pin(async { unknown() })
    }
}
