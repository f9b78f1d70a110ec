//! Authorization of an offline client from its stored session.

use std::{future::ready, sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::Session,
    ids::{ClientId, DeviceId},
    policy::{Compiled, Context, Policy},
};
use umbel_pki::CertificateIdentity;

use super::{AccessControl, COMMON_NAME, settings::AuthMethod};

/// Attempts to read a certificate's policies. After a cluster restart its shard may have no owner
/// yet.
const ATTEMPTS: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl AccessControl {
    /// Returns the client's current policy, or `None` if its listener is gone, or its certificate
    /// or attached policies cannot be determined. Resolves immediately unless certificates can have
    /// policies.
    pub fn policy_of(
        self: &Arc<Self>,
        client: &ClientId,
        session: &Session,
    ) -> BoxFuture<'static, Option<Arc<Compiled>>> {
        let Some(rule) = self.rules.get(&session.listener) else {
            return Box::pin(ready(None));
        };
        let mut context = Context::new(client.clone());
        if rule.identity != AuthMethod::Password {
            context.thing = client.as_device();
        }
        let common_name = match (rule.identity, rule.shared.as_slice()) {
            (AuthMethod::Certificate, _) => Some(client.as_str()),
            (AuthMethod::SharedCertificate, [only]) => Some(only.as_str()),
            (
                AuthMethod::SharedCertificate
                | AuthMethod::RegisteredCertificate
                | AuthMethod::Authorizer,
                _,
            ) => return Box::pin(ready(None)),
            (AuthMethod::Password | AuthMethod::ClientId | AuthMethod::Anonymous, _) => None,
        };
        let variable = common_name.map(|name| (COMMON_NAME.to_owned(), name.to_owned()));
        context.variables.extend(variable);
        let policy = match rule.identity {
            AuthMethod::Password => {
                let account = self.policies.account(&session.principal);
                let policy = account.and_then(|account| account.policy);
                policy.unwrap_or_else(Policy::deny_all)
            },
            AuthMethod::Anonymous => self.open.clone(),
            AuthMethod::RegisteredCertificate | AuthMethod::Authorizer => {
                return Box::pin(ready(None));
            },
            AuthMethod::ClientId => self.policies.default_device_policy(),
            AuthMethod::Certificate | AuthMethod::SharedCertificate => {
                let bearer = CertificateIdentity {
                    common_name: common_name.unwrap_or_default().to_owned(),
                    certificate_id: session.principal.clone(),
                    serial: String::new(),
                };
                let access = Arc::clone(self);
                return Box::pin(async move {
                    let device = context.thing.as_ref()?;
                    let policy = access.fetch_policy_with_retry(device, &bearer).await?;
                    let profile = access.profile_for_shared_certificate(&bearer);
                    Some(
                        match profile.or_else(|| access.profile_for_device(device)) {
                            Some(profile) => {
                                access.compile_profile_policy(&profile, &policy, device, &bearer)
                            },
                            None => policy.compile(&context),
                        },
                    )
                    .filter(|policy| policy.unresolved().next().is_none())
                });
            },
        };
        Box::pin(ready(
            Some(policy.compile(&context)).filter(|policy| policy.unresolved().next().is_none()),
        ))
    }

    /// Fetches the effective policy of a certificate, with retries.
    async fn fetch_policy_with_retry(
        &self,
        device: &DeviceId,
        bearer: &CertificateIdentity,
    ) -> Option<Policy> {
        for _ in 0..ATTEMPTS {
            match self.effective_policy(device, bearer, None, false).await {
                Ok(policy) => return Some(policy),
                Err(why) => tracing::debug!(%why, "cannot read a certificate's policies yet"),
            }
            sleep(RETRY_DELAY).await;
        }
        None
    }
}
