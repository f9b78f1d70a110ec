//! MQTT over WebSocket with a URL that an API token has signed.

use std::sync::{Arc, Weak};

use ring::digest::{SHA256, digest};
use umbel_core::{
    access::Permissions,
    catalog,
    device::Kind,
    ids::{ClientId, Name},
    policy::{Context, Policy},
    users::Token,
};
use umbel_mqtt::authenticate::{AuthError, ConnectedClient, Identity, Reauthorization};
use umbel_pki::sigv4::PresignedUrl;

use super::{AccessControl, denied};
use crate::users::Gatekeeper;

pub(super) const PRINCIPAL_PREFIX: &str = "token:";
/// The entry of a connection's context that identifies the token's secret. A new secret closes the connection.
const SECRET_HASH: &str = "secret-hash";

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
    fn token_identity(&self, name: &str, secret_hash: &str, client: ClientId) -> Option<Identity> {
        let catalog = self.policies.catalog();
        let token =
            Token::from_resource(catalog.get(catalog::Kind::Token, &Name::parse(name).ok()?)?)?;
        let user =
            umbel_core::users::User::from_resource(catalog.get(catalog::Kind::User, &token.user)?);
        let is_expired = token.expires_at.is_some_and(|at| at <= self.clock.wall());
        if user.is_disabled
            || is_expired
            || !token.is_for_aws
            || token.secret.as_deref() != Some(secret_hash)
        {
            return None;
        }
        let has_fleet =
            |roles| Permissions::from_roles(&catalog, roles).covers(&Permissions::fleet_wide());
        let names = token.mqtt_policies(&catalog);
        let policy = if names.is_empty() {
            (token.devices.is_none()
                && has_fleet(&user.roles)
                && (token.roles.is_empty() || has_fleet(&token.roles)))
            .then(Policy::app_default)?
        } else {
            self.policies.for_app(&names)
        };
        let resolved = vec![(SECRET_HASH.into(), vec![secret_hash.to_owned()])];
        Some(Identity {
            kind: Kind::App,
            device: None,
            principal: format!("{PRINCIPAL_PREFIX}{name}"),
            policy: policy.compile(&Context {
                resolved,
                ..Context::new(client.clone())
            }),
            client,
            until: token.expires_at,
            profile: None,
        })
    }

    pub(super) fn authenticate_url(
        &self,
        client: ClientId,
        url: &PresignedUrl<'_>,
    ) -> Result<Identity, AuthError> {
        let secret_hash = self
            .verify_url(url)
            .map_err(|_invalid| AuthError::BadCredentials)?;
        let name = url.access_key();
        self.token_identity(&name, &secret_hash, client.clone()).ok_or_else(|| {
            let why = "the token needs a role with an MQTT policy, or all permissions on devices, shadows and clients; it must have no device scope";
            denied(client, Kind::App, &format!("{PRINCIPAL_PREFIX}{name}"), why)
        })
    }

    pub(super) fn reauthorize_token(
        &self,
        name: &str,
        known: ConnectedClient<'_>,
    ) -> Reauthorization {
        let secret_hash = known
            .policy
            .context()
            .and_then(|context| context.values(SECRET_HASH)?.pop());
        let identity =
            secret_hash.and_then(|hash| self.token_identity(name, hash, known.client.clone()));
        identity.map_or(Reauthorization::Revoked, |identity| {
            Reauthorization::NewPolicy(identity.policy)
        })
    }
}
