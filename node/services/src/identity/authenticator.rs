//! The interface of access control towards the MQTT broker.

use umbel_actors::ports::BoxFuture;
use umbel_core::{ids::DeviceId, policy::Context};
use umbel_mqtt::authenticate::{
    AuthError, Authenticator, ByProfile, Credentials, Denied, Identity, Known, Standing,
};

use super::{AccessControl, device_context, settings::AuthMethod, trust_store::Invalid};

impl Authenticator for AccessControl {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let identity = self.judge(credentials).await?;
            self.note_accepted(credentials, &identity);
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

    fn opened<'a>(&'a self, device: &'a DeviceId, profile: &'a ByProfile) -> BoxFuture<'a, ()> {
        Box::pin(self.mark(device, &profile.name, profile.is_sure))
    }

    fn is_revoked(&self, principal: &str) -> bool {
        self.has_revoked(principal)
    }

    fn has_new_rules(&self, principal: &str) -> bool {
        self.is_reattached(principal)
    }

    /// When a certificate ends is known to its connection: only its authority is looked for, whether it is revoked, and what it
    /// may do.
    fn judge_again(&self, known: Known<'_>) -> Standing {
        let Some(rule) = self.rules.get(known.listener.as_str()) else {
            return Standing::AsBefore;
        };
        match rule.identity {
            AuthMethod::Anonymous => Standing::AsBefore,
            AuthMethod::Password => {
                let account = self.policies.account(known.principal);
                match account.and_then(|account| account.policy) {
                    Some(policy) => {
                        Standing::Under(policy.compile(&Context::new(known.client.clone())))
                    },
                    None => Standing::Over,
                }
            },
            AuthMethod::ClientId => {
                let mut context = Context::new(known.client.clone());
                context.thing = known.client.as_device();
                Standing::Under(self.policies.device().compile(&context))
            },
            AuthMethod::Certificate | AuthMethod::SharedCertificate => {
                let chain = known.certificates.unwrap_or_default();
                let bearer = match self.authorities.judge(chain, self.clock.wall()) {
                    Ok(valid) => valid.bearer,
                    Err((_, Invalid::Untrusted)) if self.is_bootstrap(chain) => {
                        return Standing::AsBefore;
                    },
                    Err((_, Invalid::Untrusted)) => return Standing::Over,
                    Err(_) => return Standing::AsBefore,
                };
                if self.sites_of(chain).is_err() {
                    return Standing::Over;
                }
                let is_own = rule.identity == AuthMethod::Certificate;
                if let Some(standing) =
                    self.standing_by_profile(known.client, &bearer, chain, is_own)
                {
                    return standing;
                }
                let Some(device) = known.client.as_device() else {
                    return Standing::AsBefore;
                };
                if self.refusal(&device, &bearer, chain).is_some() {
                    return Standing::Over;
                }
                let context = device_context(&device, &bearer);
                Standing::Under(self.rules_now(&device, &bearer).compile(&context))
            },
        }
    }
}
