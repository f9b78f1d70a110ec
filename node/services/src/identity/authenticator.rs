//! Implements the MQTT broker's `Authenticator`.

use std::sync::atomic::Ordering;

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_mqtt::authenticate::{
    AuthError, Authenticator, ConnectedClient, Credentials, Denied, Identity, ProfileMatch,
    Reauthorization,
};

use umbel_mqtt::peer::{ListenerId, UpgradeRequest};
use umbel_pki::sigv4::PresignedUrl;

use super::{
    AccessControl, Authenticated, Credential, recheck::changes_to_recheck, settings::AuthMethod,
    trust_store::InvalidCertificate, variables::carry_over_variables,
};

impl Authenticator for AccessControl {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let identity = self.authenticate(credentials).await?;
            let identity = self.with_variables(identity, credentials).await?;
            self.record_accepted(credentials, &identity);
            Ok(identity)
        })
    }

    fn rejected_device<'a>(
        &'a self,
        credentials: Credentials<'a>,
        denied: &'a Denied,
    ) -> BoxFuture<'a, Option<DeviceId>> {
        Box::pin(self.proven_device(credentials, denied))
    }

    fn on_profile_connected<'a>(
        &'a self,
        device: &'a DeviceId,
        profile: &'a ProfileMatch,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.assign_profile(device, &profile.name, profile.ignores_type))
    }

    fn dependencies(&self, connection: ConnectedClient<'_>) -> Vec<u64> {
        self.dependencies_of(connection)
    }

    fn expires_at(&self, connection: ConnectedClient<'_>) -> Option<Timestamp> {
        self.token_expiry(super::signed::token_of(connection)?.0)
    }

    fn is_unlisted<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, bool> {
        Box::pin(async { self.is_admitted(device).await == Ok(false) })
    }

    fn change_count(&self) -> u64 {
        self.rechecks.change_count.load(Ordering::SeqCst)
    }

    fn recheck(&self, principal: &str, device: Option<&DeviceId>) {
        changes_to_recheck(principal, device.cloned())
            .for_each(|change| self.rechecks.queue.add(change));
    }

    fn is_revoked(&self, principal: &str) -> bool {
        self.is_certificate_revoked(principal)
    }

    fn has_new_policies(&self, principal: &str) -> bool {
        self.has_changed_policies(principal)
    }

    fn may_resume<'a>(&'a self, identity: &'a Identity) -> BoxFuture<'a, Result<bool, AuthError>> {
        Box::pin(self.may_resume_session(identity))
    }

    fn on_connect_finished(&self, client: &ClientId, principal: &str) {
        self.authorizers.on_connect_finished(client, principal);
    }

    fn check_upgrade(&self, listener: &ListenerId, request: &UpgradeRequest) -> Result<(), String> {
        let method = self
            .listeners
            .get(listener.as_str())
            .map(|listener_auth| listener_auth.auth_method);
        match (method, PresignedUrl::read(&request.0)) {
            (Some(AuthMethod::RegisteredCertificate | AuthMethod::Authorizer), Some(url)) => {
                self.verify_url(&url).map(drop)
            },
            _ => Ok(()),
        }
    }

    fn reauthorize(&self, connection: ConnectedClient<'_>) -> Reauthorization {
        match self.current_policy(connection) {
            Reauthorization::NewPolicy(policy) => carry_over_variables(policy, connection)
                .map_or(Reauthorization::Revoked, Reauthorization::NewPolicy),
            other @ (Reauthorization::Unchanged | Reauthorization::Revoked) => other,
        }
    }
}

impl AccessControl {
    /// Rechecks only CA trust, revocation and permissions. The connection enforces certificate
    /// expiry itself.
    fn current_policy(&self, connection: ConnectedClient<'_>) -> Reauthorization {
        let Some(listener_auth) = self.listeners.get(connection.listener.as_str()) else {
            return Reauthorization::Unchanged;
        };
        if let Some(context) = connection
            .policy
            .context()
            .filter(|context| context.is_registered)
        {
            return self.reauthorize_registered(connection, context);
        }

        match listener_auth.auth_method {
            AuthMethod::Authorizer => self.reauthorize_external(connection),
            AuthMethod::RegisteredCertificate if connection.certificates.is_none() => {
                self.reauthorize_external(connection)
            },
            AuthMethod::Anonymous => Reauthorization::Unchanged,
            AuthMethod::Password => {
                let credential = Credential::Password {
                    user: connection.principal,
                    fingerprint: super::signed::secret_hash_of(connection),
                };
                self.cached_permissions(&Authenticated::connected(credential, connection))
            },
            AuthMethod::ClientId => {
                self.cached_permissions(&Authenticated::connected(Credential::ClientId, connection))
            },
            AuthMethod::Certificate
            | AuthMethod::SharedCertificate
            | AuthMethod::RegisteredCertificate => {
                let chain = connection.certificates.unwrap_or_default();
                let leaf_identity = match self.client_cas.validate(chain, self.clock.wall()) {
                    Ok(certificate) => certificate.leaf_identity,
                    Err((_, InvalidCertificate::Untrusted)) if self.is_bootstrap(chain) => {
                        return Reauthorization::Unchanged;
                    },
                    Err((_, InvalidCertificate::Untrusted)) => return Reauthorization::Revoked,
                    Err(_) => return Reauthorization::Unchanged,
                };
                if self.sites_of(chain).is_err() {
                    return Reauthorization::Revoked;
                }

                let has_own_certificate =
                    listener_auth.auth_method != AuthMethod::SharedCertificate;
                if let Some(result) = self.reauthorize_by_profile(
                    connection.client,
                    &leaf_identity,
                    chain,
                    has_own_certificate,
                ) {
                    return result;
                }

                let Some(device) = connection.client.as_device() else {
                    return Reauthorization::Unchanged;
                };
                if self
                    .revocation_reason(&device, &leaf_identity, chain)
                    .is_some()
                {
                    return Reauthorization::Revoked;
                }
                self.cached_permissions(&Authenticated::device(
                    Credential::Certificate(&leaf_identity, None),
                    device,
                ))
            },
        }
    }
}
