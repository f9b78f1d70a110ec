//! Somebody who asks.

use std::{fmt, sync::Arc};

use umbel_core::{
    access::Rights,
    ids::{DeviceId, Name},
};

/// Who asks. In the extensions of every request, and what `changed_by` says of what they change.
#[derive(Clone)]
pub struct Principal {
    /// A person (`anna`), a token (`token:deploy`), a device (`device:door-7`), `local`, or `anonymous`.
    pub name: Arc<str>,
    /// How they proved it.
    pub by: Proof,
    /// What they may do.
    pub rights: Arc<Rights>,
}

/// How somebody proved who they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// With the cookie of a session; this is its public id.
    Session(Name),
    /// With a token of this name.
    Token(Name),
    /// With the certificate of this device.
    Certificate(DeviceId),
    /// By being on this machine, where nobody has to say more.
    Local,
    /// Not at all.
    Nothing,
}

impl Principal {
    /// Somebody of whom nothing is known, and who may do nothing.
    pub fn nobody() -> Self {
        Self {
            name: Arc::from("anonymous"),
            by: Proof::Nothing,
            rights: Arc::new(Rights::none()),
        }
    }

    /// Somebody who came with a certificate that is no device's own.
    pub fn with_certificate(common_name: &str) -> Self {
        let name = Self::claimed(&format!("bootstrap:{common_name}"));
        match DeviceId::parse(common_name) {
            Ok(id) => Self {
                by: Proof::Certificate(id),
                ..name
            },
            Err(_) => name,
        }
    }

    /// Somebody who says that this is their name, and has not proved it.
    pub fn claimed(name: &str) -> Self {
        Self {
            name: Arc::from(name),
            ..Self::nobody()
        }
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal")
            .field("name", &self.name)
            .field("by", &self.by)
            .finish_non_exhaustive()
    }
}
