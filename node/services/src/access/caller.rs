//! Identity and authorization of data plane callers.

use std::sync::Arc;

use umbel_core::{
    ids::{DeviceId, ShadowName},
    policy::{Action, Compiled},
};

/// The device's policy does not allow the request.
#[derive(Clone, Copy, Debug)]
pub struct PolicyDenied;

/// A device that authenticated with a client certificate.
#[derive(Clone)]
pub struct Caller {
    /// The device that the certificate names.
    pub device: DeviceId,
    /// The certificate id, for logs.
    pub principal: String,
    pub policy: Arc<Compiled>,
}

impl Caller {
    /// Fails with `Forbidden` unless the policy allows the action.
    pub fn authorize(&self, action: Action, resource: &str) -> Result<(), PolicyDenied> {
        self.ensure_granted(self.policy.allows(action, resource))
    }

    /// Authorizes an action on a shadow.
    pub fn authorize_shadow(
        &self,
        action: Action,
        thing: &DeviceId,
        shadow: Option<&ShadowName>,
    ) -> Result<(), PolicyDenied> {
        self.ensure_granted(self.policy.allows_shadow(action, thing, shadow))
    }

    /// Authorizes a publish, including the restrictions that no policy can lift.
    pub fn authorize_publish(&self, topic: &str, retain: bool) -> Result<(), PolicyDenied> {
        self.ensure_granted(self.policy.may_publish(topic, retain))
    }

    fn ensure_granted(&self, is_granted: bool) -> Result<(), PolicyDenied> {
        if is_granted {
            return Ok(());
        }
        tracing::debug!(principal = %self.principal, "forbidden");
        Err(PolicyDenied)
    }
}
