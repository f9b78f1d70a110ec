//! The MQTT connections of end users, and their persistent sessions.

use std::{sync::Arc, time::Duration};

use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use umbel_actors::{FleetRouter, Refused};
use umbel_core::{
    access::Permissions,
    device::{CustomerId, Kind},
    ids::ClientId,
};
use umbel_mqtt::authenticate::{AuthError, Identity};

use super::{AccessControl, Authenticated, Credential, denied};
use crate::{access::RateLimiter, customers::LoadError};

/// Each session can queue messages for days. An app with a random client ID would fill the cluster.
const NEW_SESSIONS_PER_DAY: u32 = 20;

pub(super) fn new_session_limiter() -> RateLimiter {
    RateLimiter::with_window(Duration::from_hours(24), NEW_SESSIONS_PER_DAY)
}

/// Gives each customer their own client IDs. No customer can then block the ID of another client, or
/// learn from a rejection that a device has it.
fn internal_client_id(customer: &CustomerId, requested: &ClientId) -> Option<ClientId> {
    let short_hash = |text: &str| {
        let hash = digest(&SHA256, text.as_bytes());
        hex::encode(hash.as_ref().get(..10).unwrap_or_default())
    };
    let prefix = format!("customer~{}~", short_hash(customer.as_str()));

    // A client can return with the ID that the server has assigned.
    let requested = requested.as_str();
    let requested = requested.strip_prefix(&prefix).unwrap_or(requested);
    let id = ClientId::parse(&format!("{prefix}{requested}"));
    id.or_else(|_too_long| ClientId::parse(&(prefix + &short_hash(requested))))
        .ok()
}

impl AccessControl {
    pub(crate) fn router(&self) -> Result<Arc<FleetRouter>, Refused> {
        self.registry()?.router().ok_or(Refused::Stopping)
    }

    pub(super) fn end_user_permissions(
        &self,
        credential: Credential<'_>,
    ) -> Option<Arc<Permissions>> {
        if let Credential::Authorizer(grant) = credential {
            grant.end_user.clone()
        } else if let Credential::Password { user, .. } = credential {
            self.policies.account(user)?.end_user
        } else {
            None
        }
    }

    /// Loads the devices of an end user, and sets the client's internal ID. Ignores other clients.
    pub(super) async fn admit_end_user(
        &self,
        client: &mut Authenticated<'_>,
        principal: &str,
    ) -> Result<(), AuthError> {
        let permissions = self.end_user_permissions(client.credential);
        let Some((permissions, end_user)) = permissions
            .as_ref()
            .and_then(|all| Some((all, all.end_user()?)))
        else {
            return Ok(());
        };

        client.client =
            internal_client_id(&end_user.id, &client.client).ok_or(AuthError::ClientId)?;
        match Box::pin(self.live_scopes.load(self, permissions, Some(principal))).await {
            Ok(_) => Ok(()),
            Err(LoadError::Unavailable(_)) => Err(AuthError::Busy),
            Err(error @ LoadError::TooManyDevices) => Err(denied(
                client.client.clone(),
                Kind::App,
                principal,
                &error.to_string(),
            )),
        }
    }

    /// A session from before the latest device lacks that device's subscriptions. It may also have
    /// queued messages while the device belonged to another customer.
    pub(super) async fn may_resume_session(&self, identity: &Identity) -> Result<bool, AuthError> {
        let registry = self.registry().map_err(|_starting| AuthError::Busy)?;
        let record = registry
            .client(&identity.client)
            .await
            .map_err(|_unavailable| AuthError::Busy)?;

        if let Some(session) = record
            .as_ref()
            .and_then(|record| record.session.as_ref())
            .filter(|session| session.expiry > 0)
        {
            let mut grants = identity
                .policy
                .end_user()
                .into_iter()
                .flat_map(|policy| policy.devices.values());
            return Ok(grants.all(|grant| grant.since < session.connected_at));
        }

        let now = Instant::now();
        if self
            .new_sessions
            .retry_after(&identity.principal, now)
            .is_some()
        {
            let reason = format!(
                "an end user can start {NEW_SESSIONS_PER_DAY} persistent sessions a day: keep the client ID, or use a clean session"
            );
            return Err(denied(
                identity.client.clone(),
                Kind::App,
                &identity.principal,
                &reason,
            ));
        }
        self.new_sessions.charge(&identity.principal, 1, now);
        Ok(true)
    }
}
