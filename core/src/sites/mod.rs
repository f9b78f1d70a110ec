//! Sites that run a cluster of their own and keep it in step with the cloud's.
//!
//! Of each [`Item`] that both ends may change, each end keeps a [`Replica`]: its members, each with the stamp of its last write,
//! and a version vector. An end [observes](Replica::observe) its own changes and [reconciles](reconcile()) what the other sends;
//! what loses against a write that had not seen it becomes a [`Conflict`]. [`content`] turns records, shadows and the rest into
//! members and back, and a [`Link`] is what an end remembers of the other. Rows, transport and who may write what are not known
//! here.
//!
//! Laws, each with a test: *whatever is lost or repeated, both ends come to hold the same*, *what was written is there, was
//! overwritten knowingly, or stands in a conflict*, *what was received is not sent back*.

mod conflict;
pub mod content;
mod link;
mod merge;
#[cfg(test)]
mod properties;
mod record_content;
mod replica;
mod shadow_content;
pub(crate) mod spec;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::{certificates::CertificateId, ids::DeviceId, topic::ShadowKind};

pub use conflict::{Clash, Conflict, Side, Why};
pub use link::{Backlog, Cloud, Digest, Greeting, Invitation, Link, Pace, Role, State};
pub use merge::{Reconciled, Terms, reconcile, retract};
pub use replica::{Content, Field, Replica};

/// One of the two clusters. Of two writes in the same millisecond, that of the later variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum End {
    /// It dials.
    Site,
    /// It answers.
    Cloud,
}

impl End {
    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Cloud => "cloud",
        }
    }

    /// The opposite one.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Site => Self::Cloud,
            Self::Cloud => Self::Site,
        }
    }
}

/// Something of a site that is sent as a whole. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Item {
    /// What people say of a device.
    Device(DeviceId),
    /// One of its shadows.
    Shadow(DeviceId, ShadowKind),
    /// Whether it is there; only the site writes it.
    Presence(DeviceId),
    /// What a certificate is worth. Of one that is no device's only the cloud speaks.
    Certificate(Option<DeviceId>, CertificateId),
    /// That a device is refused with all certificates that it had.
    Ban(DeviceId),
    /// An entry of a list of the site: the list, and its id.
    Entry(String, String),
    /// A resource of the catalog, by kind and name. It has no replica, and stands in conflicts only.
    Resource(String, String),
}

impl Item {
    /// Whether this end may change it.
    pub fn is_written_at(&self, end: End) -> bool {
        match self {
            Self::Presence(_) => end == End::Site,
            Self::Certificate(None, _) => end == End::Cloud,
            Self::Resource(..) => false,
            Self::Device(_)
            | Self::Shadow(..)
            | Self::Certificate(Some(_), _)
            | Self::Ban(_)
            | Self::Entry(..) => true,
        }
    }

    /// The device in whose shard it lies; the others lie in the shard of the site's name.
    pub const fn device(&self) -> Option<&DeviceId> {
        match self {
            Self::Device(device)
            | Self::Shadow(device, _)
            | Self::Presence(device)
            | Self::Ban(device) => Some(device),
            Self::Certificate(device, _) => device.as_ref(),
            Self::Entry(..) | Self::Resource(..) => None,
        }
    }
}
