//! What nodes say to each other about certificates.

use serde::{Deserialize, Serialize};
use umbel_core::{
    certificate::{ByAge, Certificate, CertificateId, Conflict, Expect, Filter, Month},
    ids::{DeviceId, ShardId},
    time::Timestamp,
};

use crate::model::CertificatePage;

/// A question to an owner. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// What is known of one.
    Get(CertificateId),
    /// Know this of it.
    Keep {
        /// What.
        certificate: Certificate,
        /// If this is known.
        expect: Expect,
    },
    /// Know nothing of it any more.
    Forget {
        /// Which.
        id: CertificateId,
        /// If this is known.
        expect: Expect,
    },
    /// The device has this certificate.
    Assign {
        /// Which device.
        device: DeviceId,
        /// Which certificate.
        id: CertificateId,
    },
    /// Which certificates a device has, or had.
    Of(DeviceId),
    /// A page of all.
    Find {
        /// In which shards.
        shards: Vec<ShardId>,
        /// Which.
        filter: Filter,
        /// After this one.
        after: Option<CertificateId>,
        /// At most so many.
        limit: u32,
    },
    /// How many end in which month.
    Ends {
        /// In which shards.
        shards: Vec<ShardId>,
        /// Which.
        filter: Filter,
    },
    /// Devices came with these.
    Used(Vec<(CertificateId, Timestamp)>),
    /// These devices have these certificates no more.
    Unassign(Vec<(DeviceId, CertificateId)>),
    /// A page of those in these shards, by age.
    ByAge(Vec<ShardId>, Filter, ByAge),
}

/// An answer. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// What is known.
    Found(Option<Certificate>),
    /// What is known now, or why it is not that.
    Kept(Result<Certificate, Conflict>),
    /// What was known, or why it still is.
    Forgotten(Result<Option<Certificate>, Conflict>),
    /// Which certificates a device has is noted.
    Assigned,
    /// These.
    Ids(Vec<CertificateId>),
    /// A page.
    Page(CertificatePage),
    /// So many in each month.
    Ends(Vec<(Month, u64)>),
    /// The uses are noted. These certificates replace others, which are over now: the new one and the old.
    Noted(Vec<(CertificateId, CertificateId)>),
    /// As `Assigned`, by a shard that follows sites: it is to hear what becomes of the certificate.
    Followed,
}

impl Ask {
    /// Whether the asker has to be told that an outcome is unknown.
    pub(super) const fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Keep { .. } | Self::Forget { .. } | Self::Assign { .. }
        )
    }
}
