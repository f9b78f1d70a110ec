//! Who calls, and what they may do.

use std::sync::Arc;

use umbel_core::{
    ids::{DeviceId, ShadowName},
    policy::{Action, Compiled},
};

/// The device's policy does not allow the request.
#[derive(Clone, Copy, Debug)]
pub struct PolicyDenied;

/// Who calls.
#[derive(Clone)]
pub struct Caller {
    /// The device that the certificate names.
    pub device: DeviceId,
    /// The certificate id, for logs.
    pub principal: String,
    /// What they may do.
    pub policy: Arc<Compiled>,
}

impl Caller {
    /// Passes, or is the error to answer.
    pub fn need(&self, action: Action, resource: &str) -> Result<(), PolicyDenied> {
        self.granted(self.policy.allows(action, resource))
    }

    /// The same for a shadow.
    pub fn need_shadow(
        &self,
        action: Action,
        thing: &DeviceId,
        shadow: Option<&ShadowName>,
    ) -> Result<(), PolicyDenied> {
        self.granted(self.policy.allows_shadow(action, thing, shadow))
    }

    /// The same for a publication, which has rules that no policy lifts.
    pub fn need_publish(&self, topic: &str, retain: bool) -> Result<(), PolicyDenied> {
        self.granted(self.policy.may_publish(topic, retain))
    }

    fn granted(&self, is_granted: bool) -> Result<(), PolicyDenied> {
        if is_granted {
            return Ok(());
        }
        tracing::debug!(principal = %self.principal, "forbidden");
        Err(PolicyDenied)
    }
}
