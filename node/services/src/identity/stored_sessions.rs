//! What a client may do that is not here: judged by what its stored session says of it.

use std::{future::ready, sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::Session,
    ids::{ClientId, DeviceId},
    policy::{Compiled, Context, Policy},
};
use umbel_pki::Bearer;

use super::{AccessControl, COMMON_NAME, settings::AuthMethod};

/// How often it is asked what a certificate has: after a start of the whole cluster its shard may have no owner yet.
const ATTEMPTS: usize = 10;
const PAUSE: Duration = Duration::from_secs(1);

impl AccessControl {
    /// The policy of a client by the rules of today; `None` if its listener is gone, or if it is not known which of several
    /// certificates it showed, or what its certificate has. Known at once unless certificates can have policies.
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
            (AuthMethod::SharedCertificate, _) => return Box::pin(ready(None)),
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
            AuthMethod::ClientId => self.policies.device(),
            AuthMethod::Certificate | AuthMethod::SharedCertificate => {
                let bearer = Bearer {
                    common_name: common_name.unwrap_or_default().to_owned(),
                    certificate_id: session.principal.clone(),
                    serial: String::new(),
                };
                let access = Arc::clone(self);
                return Box::pin(async move {
                    let device = context.thing.as_ref()?;
                    let policy = access.asked(device, &bearer).await?;
                    let profile = access.profile_sharing(&bearer);
                    Some(match profile.or_else(|| access.profile_naming(device)) {
                        Some(profile) => access.under(&profile, &policy, device, &bearer),
                        None => policy.compile(&context),
                    })
                });
            },
        };
        Box::pin(ready(Some(policy.compile(&context))))
    }

    /// What somebody may do who came with a certificate, once anybody can say it.
    async fn asked(&self, device: &DeviceId, bearer: &Bearer) -> Option<Policy> {
        for _ in 0..ATTEMPTS {
            match self.rules(device, bearer, None, false).await {
                Ok(policy) => return Some(policy),
                Err(why) => tracing::debug!(%why, "cannot read a certificate's policies yet"),
            }
            sleep(PAUSE).await;
        }
        None
    }
}
