//! Implements the MQTT broker's `Authenticator`.

use umbel_actors::ports::BoxFuture;
use umbel_core::{ids::DeviceId, policy::Context};
use umbel_mqtt::authenticate::{
    AuthError, Authenticator, ConnectedClient, Credentials, Denied, Identity, ProfileMatch,
    Reauthorization,
};

use umbel_mqtt::peer::{ListenerId, UpgradeRequest};
use umbel_pki::sigv4::PresignedUrl;

use super::{
    AccessControl, device_context,
    settings::AuthMethod,
    trust_store::InvalidCertificate,
    variables::{Source, carry_over},
};

impl Authenticator for AccessControl {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let mut identity = self.authenticate(credentials).await?;
            if identity.policy.unresolved().next().is_some() {
                let source = Source {
                    address: credentials.address,
                    chain: credentials.certificates.unwrap_or_default(),
                };
                let resolved =
                    Box::pin(self.resolve_variables(identity.policy, source, Some(credentials)))
                        .await;
                identity.policy = resolved.map_err(|_unreachable| AuthError::Busy)?;
            }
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

    fn check_upgrade(&self, listener: &ListenerId, request: &UpgradeRequest) -> Result<(), String> {
        let method = self.rules.get(listener.as_str()).map(|rule| rule.identity);
        match (method, PresignedUrl::read(&request.0)) {
            (Some(AuthMethod::RegisteredCertificate | AuthMethod::Authorizer), Some(url)) => {
                self.verify_url(&url).map(drop)
            },
            _ => Ok(()),
        }
    }

    fn reauthorize(&self, known: ConnectedClient<'_>) -> Reauthorization {
        match self.current_policy(known) {
            Reauthorization::NewPolicy(policy) => carry_over(policy, known)
                .map_or(Reauthorization::Revoked, Reauthorization::NewPolicy),
            other @ (Reauthorization::Unchanged | Reauthorization::Revoked) => other,
        }
    }
}

impl AccessControl {
    /// Rechecks only CA trust, revocation and permissions. The connection enforces certificate
    /// expiry itself.
    fn current_policy(&self, known: ConnectedClient<'_>) -> Reauthorization {
        let Some(rule) = self.rules.get(known.listener.as_str()) else {
            return Reauthorization::Unchanged;
        };
        if let Some(context) = known
            .policy
            .context()
            .filter(|context| context.is_registered)
        {
            return self.reauthorize_registered(known, context.thing.as_ref());
        }
        match rule.identity {
            AuthMethod::Authorizer => self.reauthorize_external(known),
            AuthMethod::RegisteredCertificate if known.certificates.is_none() => {
                self.reauthorize_external(known)
            },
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
            AuthMethod::Certificate
            | AuthMethod::SharedCertificate
            | AuthMethod::RegisteredCertificate => {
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
                let is_own = rule.identity != AuthMethod::SharedCertificate;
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
