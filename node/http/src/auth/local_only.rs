//! Authentication for a node without users.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::ports::BoxFuture;
use umbel_core::{access::Permissions, ids::Name};
use umbel_services::{
    access::{AuthMethod, Principal},
    users::{
        AuthenticationError, Gatekeeper, Login, NewSession, PasswordChange, Session, SessionView,
    },
};

/// Gives local callers all permissions, and rejects all credentials.
pub struct LocalOnlyGatekeeper {
    local_principal: Principal,
    changes: watch::Sender<u64>,
}

impl Default for LocalOnlyGatekeeper {
    fn default() -> Self {
        let local_principal = Principal {
            name: Arc::from("local"),
            auth_method: AuthMethod::Local,
            permissions: Arc::new(Permissions::all()),
        };
        Self {
            local_principal,
            changes: watch::Sender::new(0),
        }
    }
}

fn no_users_error<T>() -> Result<T, AuthenticationError> {
    Err(AuthenticationError::Unauthenticated(
        "this node has no users".into(),
    ))
}

impl Gatekeeper for LocalOnlyGatekeeper {
    fn local(&self) -> Principal {
        self.local_principal.clone()
    }

    fn token(&self, _secret: &str) -> Result<Principal, AuthenticationError> {
        no_users_error()
    }

    fn session(&self, _secret: &str) -> Result<Session, AuthenticationError> {
        no_users_error()
    }

    fn revalidate(&self, principal: &Principal) -> Result<Principal, AuthenticationError> {
        Ok(principal.clone())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn login(&self, _login: Login) -> BoxFuture<'_, Result<NewSession, AuthenticationError>> {
        Box::pin(async { no_users_error() })
    }

    fn rotate<'a>(
        &'a self,
        _secret: &'a str,
    ) -> BoxFuture<'a, Result<NewSession, AuthenticationError>> {
        Box::pin(async { no_users_error() })
    }

    fn sessions(&self, _user: Option<&str>) -> Vec<SessionView> {
        Vec::new()
    }

    fn end_session<'a>(
        &'a self,
        _id: &'a Name,
    ) -> BoxFuture<'a, Result<bool, AuthenticationError>> {
        Box::pin(async { Ok(false) })
    }

    fn change_password(
        &self,
        _change: PasswordChange,
    ) -> BoxFuture<'_, Result<(), AuthenticationError>> {
        Box::pin(async { no_users_error() })
    }
}
