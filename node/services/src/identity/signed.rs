//! MQTT over WebSocket with a URL that an API token has signed.

use std::sync::{Arc, Weak};

use ring::digest::{SHA256, digest};
use umbel_core::{
    access::Permissions,
    catalog::{self, Catalog},
    device::IdClaim,
    ids::{ClientId, Name},
    policy::Policy,
    time::Timestamp,
    users::Token,
};
use umbel_mqtt::authenticate::{AuthError, ConnectedClient, Identity};
use umbel_pki::sigv4::PresignedUrl;

use super::{AccessControl, Authenticated, Credential, deleted_users::creation_revision};
use crate::users::Gatekeeper;

const PRINCIPAL_PREFIX: &str = "token:";
/// The entry of a connection's context that identifies the token's secret or the password. A new secret closes the connection.
pub(super) const SECRET_HASH: &str = "secret-hash";
pub(super) const NO_POLICY: &str = "the token needs a role with an MQTT policy, or all permissions on devices, shadows and clients; it must have no device scope";

pub(super) fn principal(token_name: &str) -> String {
    format!("{PRINCIPAL_PREFIX}{token_name}")
}

pub(super) fn token_name(principal: &str) -> Option<&str> {
    principal.strip_prefix(PRINCIPAL_PREFIX)
}

/// Returns the creation revision of the token's user, if both exist.
pub(super) fn user_revision(catalog: &Catalog, name: &str) -> Option<u64> {
    let token = Token::from_resource(catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?)?;
    creation_revision(catalog, &token.user)
}

/// Returns the creation revision of the token, if it exists.
pub(super) fn token_revision(catalog: &Catalog, name: &str) -> Option<u64> {
    let resource = catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?;
    Some(Token::creation_revision(resource))
}

/// Returns the name and the secret's hash of the token that opened a connection.
pub(super) fn token_of(connection: ConnectedClient<'_>) -> Option<(&str, &str)> {
    let name = token_name(connection.principal)?;
    Some((name, secret_hash_of(connection)?))
}

pub(super) fn secret_hash_of(connection: ConnectedClient<'_>) -> Option<&str> {
    connection.policy.context()?.values(SECRET_HASH)?.pop()
}

impl AccessControl {
    /// Sets the source of signing secrets. Later calls are ignored.
    pub fn set_gatekeeper(&self, gatekeeper: &Arc<dyn Gatekeeper>) {
        self.gatekeeper.get_or_init(|| Arc::downgrade(gatekeeper));
    }

    /// Returns the hash of the secret that signed a URL.
    pub(super) fn verify_url(&self, url: &PresignedUrl<'_>) -> Result<String, String> {
        let gatekeeper = self
            .gatekeeper
            .get()
            .and_then(Weak::upgrade)
            .ok_or("this node has no API tokens")?;
        let (principal, secret) = gatekeeper
            .signer(&url.access_key())
            .map_err(|error| error.to_string())?;

        url.verify(secret.reveal(), self.clock.wall())
            .map_err(|error| error.0)?;
        gatekeeper
            .revalidate(&principal)
            .map_err(|error| error.to_string())?;
        Ok(hex::encode(digest(&SHA256, secret.reveal().as_bytes())))
    }

    /// Uses only the policy cache's catalog, whose changes cause reauthorization.
    pub(super) fn token_policy(&self, name: &str, secret_hash: &str) -> Option<Policy> {
        let catalog = self.policies.catalog();
        let token =
            Token::from_resource(catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?)?;
        let user =
            umbel_core::users::User::from_resource(catalog.get(catalog::Kind::User, &token.user)?);
        let is_expired = token.expires_at.is_some_and(|at| at <= self.clock.wall());
        if user.is_disabled
            || is_expired
            || !token.is_for_aws
            || token.secret_hash.as_deref() != Some(secret_hash)
        {
            return None;
        }

        let is_fleet_wide =
            |roles| Permissions::from_roles(&catalog, roles).covers(&Permissions::fleet_wide());
        let policy_names = token.mqtt_policies(&catalog);
        let policy = if policy_names.is_empty() {
            (token.devices.is_none()
                && is_fleet_wide(&user.roles)
                && (token.roles.is_empty() || is_fleet_wide(&token.roles)))
            .then(Policy::app_default)?
        } else {
            self.policies.for_app(&policy_names)
        };
        Some(policy)
    }

    pub(super) fn token_expiry(&self, name: &str) -> Option<Timestamp> {
        let catalog = self.policies.catalog();
        Token::from_resource(catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?)?
            .expires_at
    }

    pub(super) fn token_claim(&self, name: &str) -> Option<IdClaim> {
        let catalog = self.policies.catalog();
        let resource = catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?;
        let user = Token::from_resource(resource)?.user;
        Some(IdClaim::Token {
            user: creation_revision(&catalog, &user)?,
            token: Token::creation_revision(resource),
            user_name: user.as_str().into(),
        })
    }

    pub(super) async fn authenticate_url(
        &self,
        client: ClientId,
        url: &PresignedUrl<'_>,
    ) -> Result<Identity, AuthError> {
        let secret_hash = self
            .verify_url(url)
            .map_err(|_invalid| AuthError::BadCredentials)?;

        let name = url.access_key();
        let credential = Credential::Token {
            name: &name,
            secret_hash: &secret_hash,
        };
        let identity = self
            .identity(Authenticated::app(credential, client), None)
            .await?;

        if self
            .policies
            .deleted_users
            .any(|deleted| deleted == identity.principal)
        {
            let cleanup = Box::pin(self.end_session_of_deleted_user(&identity.client)).await;
            cleanup.map_err(|_unavailable| AuthError::Busy)?;
        }
        let cleanup = Box::pin(self.free_id_of_deleted_token(&identity)).await;
        cleanup.map_err(|_unavailable| AuthError::Busy)?;

        Ok(Identity {
            expires_at: self.token_expiry(&name),
            claim: self.token_claim(&name).ok_or(AuthError::BadCredentials)?,
            ..identity
        })
    }
}
