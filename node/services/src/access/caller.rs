//! Identity and authorization of data plane callers.

use std::sync::Arc;

use umbel_core::{
    changes::{Author, AuthorKind},
    ids::DeviceId,
    policy::Compiled,
};

/// A device that authenticated with a client certificate.
#[derive(Clone)]
pub struct Caller {
    /// The device that the certificate names.
    pub device: DeviceId,
    /// The certificate id, for logs.
    pub principal: String,
    pub policy: Arc<Compiled>,
}

/// A caller whose permissions are a policy.
#[derive(Clone)]
pub struct PolicyCaller {
    pub device: Option<DeviceId>,
    pub policy: Arc<Compiled>,
}

impl PolicyCaller {
    pub fn author(&self) -> Author {
        match &self.device {
            Some(device) => Author::new(AuthorKind::Device, device.as_str()),
            None => Author::new(AuthorKind::App, "$https"),
        }
    }
}

impl From<Caller> for PolicyCaller {
    fn from(caller: Caller) -> Self {
        Self {
            device: Some(caller.device),
            policy: caller.policy,
        }
    }
}
