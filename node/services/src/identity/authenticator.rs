//! Implements the MQTT broker's `Authenticator`.

use umbel_actors::ports::BoxFuture;
use umbel_core::{ids::DeviceId, policy::Context};
use umbel_mqtt::authenticate::{
    AuthError, Authenticator, ConnectedClient, Credentials, Denied, Identity, ProfileMatch,
    Reauthorization,
};

use super::{AccessControl, device_context, settings::AuthMethod, trust_store::InvalidCertificate};

impl Authenticator for AccessControl {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let identity = self.authenticate(credentials).await?;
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
        Box::pin(self.assign_profile(device, &profile.name, profile.is_sure))
    }

    fn is_revoked(&self, principal: &str) -> bool {
        self.has_revoked(principal)
    }

    fn has_new_policies(&self, principal: &str) -> bool {
        self.is_reattached(principal)
    }

    /// Rechecks only CA trust, revocation and permissions. The connection enforces certificate
    /// expiry itself.
    fn reauthorize(&self, known: ConnectedClient<'_>) -> Reauthorization {
        let Some(rule) = self.rules.get(known.listener.as_str()) else {
            return Reauthorization::Unchanged;
        };
        match rule.identity {
            AuthMethod::Anonymous => Reauthorization::Unchanged,
            AuthMethod::Password => {
                let account = self.policies.account(known.principal);
                match account.and_then(|account| account.policy) {
                    Some(policy) => Reauthorization::NewPolicy(
                        policy.compile(&Context::new(known.client.clone())),
                    ),
                    None => Reauthorization::Revoked,
                }
            },
            AuthMethod::ClientId => {
                let mut context = Context::new(known.client.clone());
                context.thing = known.client.as_device();
                Reauthorization::NewPolicy(self.policies.default_device_policy().compile(&context))
            },
            AuthMethod::Certificate | AuthMethod::SharedCertificate => {
                let chain = known.certificates.unwrap_or_default();
                let bearer = match self.authorities.validate(chain, self.clock.wall()) {
                    Ok(valid) => valid.bearer,
                    Err((_, InvalidCertificate::Untrusted)) if self.is_bootstrap(chain) => {
                        return Reauthorization::Unchanged;
                    },
                    Err((_, InvalidCertificate::Untrusted)) => return Reauthorization::Revoked,
                    Err(_) => return Reauthorization::Unchanged,
                };
                if self.sites_of(chain).is_err() {
                    return Reauthorization::Revoked;
                }
                let is_own = rule.identity == AuthMethod::Certificate;
                if let Some(standing) =
                    self.reauthorize_by_profile(known.client, &bearer, chain, is_own)
                {
                    return standing;
                }
                let Some(device) = known.client.as_device() else {
                    return Reauthorization::Unchanged;
                };
                if self.revocation_reason(&device, &bearer, chain).is_some() {
                    return Reauthorization::Revoked;
                }
                let context = device_context(&device, &bearer);
                Reauthorization::NewPolicy(
                    self.cached_effective_policy(&device, &bearer)
                        .compile(&context),
                )
            },
        }
    }
}
