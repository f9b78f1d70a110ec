//! What nodes say to each other about certificates.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use umbel_core::{
    certificates::{ByAge, Certificate, CertificateId, Conflict, Expect, Filter, Month},
    ids::{DeviceId, NodeId, ShardId},
    time::Timestamp,
};

use super::owner;
use crate::{
    fleet::LocalFleet,
    model::{CertificatePage, Refused},
    responses,
    rpc::{Rpc, Target, Variant, macros::requests},
    shard::Shard,
};

requests! {
    pub enum CertificateRequest -> CertificateResponse {
        Get(GetCertificate) since V0_2,
        Put(PutCertificate) since V0_2,
        Delete(DeleteCertificate) since V0_2,
        Assign(AssignCertificate) since V0_2,
        ListOfDevice(ListDeviceCertificates) since V0_2,
        List(ListCertificates) since V0_2,
        CountExpiries(CountExpiries) since V0_2,
        RecordUses(RecordCertificateUses) since V0_2,
        Unassign(UnassignCertificates) since V0_2,
        ListByAge(ListCertificatesByAge) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum CertificateResponse {
        /// What is known.
        Found(Option<Certificate>),
        /// What is known now, or why it is not that.
        Stored(Result<Certificate, Conflict>),
        /// What was known, or why it still is.
        Deleted(Result<Option<Certificate>, Conflict>),
        /// Which certificates a device has is noted.
        Assigned(()),
        /// These.
        Ids(Vec<CertificateId>),
        /// A page.
        Page(CertificatePage),
        /// So many in each month.
        Expiries(Vec<(Month, u64)>),
        /// The uses are noted. These certificates replace others, which are over now: the new one and the old.
        Replaced(Vec<(CertificateId, CertificateId)>),
        /// As `Assigned`, by a shard that follows sites: it is to hear what becomes of the certificate.
        AssignedWithSites,
    }
}

/// What is known of one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetCertificate {
    pub id: CertificateId,
}

impl Rpc for GetCertificate {
    type Reply = Option<Certificate>;

    fn target(&self) -> Target<'_> {
        Target::Key(self.id.to_string().into())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.certificate(&self.id)
    }
}

/// Know this of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutCertificate {
    /// What.
    pub certificate: Certificate,
    /// If this is known.
    pub expect: Expect,
}

impl Rpc for PutCertificate {
    type Reply = Result<Certificate, Conflict>;

    fn target(&self) -> Target<'_> {
        Target::Key(self.certificate.id.to_string().into())
    }

    fn is_write(&self) -> bool {
        true
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.keep_certificate(self.certificate, self.expect).await
    }
}

/// Know nothing of it any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteCertificate {
    /// Which.
    pub id: CertificateId,
    /// If this is known.
    pub expect: Expect,
}

impl Rpc for DeleteCertificate {
    type Reply = Result<Option<Certificate>, Conflict>;

    fn target(&self) -> Target<'_> {
        Target::Key(self.id.to_string().into())
    }

    fn is_write(&self) -> bool {
        true
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.forget_certificate(&self.id, self.expect).await
    }
}

/// The device has this certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCertificate {
    /// Which device.
    pub device: DeviceId,
    /// Which certificate.
    pub id: CertificateId,
}

pub(crate) struct Assignment {
    /// The device's shard syncs with a site, and must be notified when the certificate changes.
    pub(super) has_linked_sites: bool,
}

impl Variant<CertificateResponse> for Assignment {
    fn into_enum(self) -> CertificateResponse {
        if self.has_linked_sites {
            CertificateResponse::AssignedWithSites
        } else {
            CertificateResponse::Assigned(())
        }
    }

    fn from_enum(response: CertificateResponse) -> Option<Self> {
        let has_linked_sites = matches!(response, CertificateResponse::AssignedWithSites);
        (has_linked_sites || matches!(response, CertificateResponse::Assigned(())))
            .then_some(Self { has_linked_sites })
    }
}

impl Rpc for AssignCertificate {
    type Reply = Assignment;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    fn is_write(&self) -> bool {
        true
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.assign(&self.device, &self.id).await?;
        let sites = &fleet.shard_of_key(self.device.as_str()).sites;
        Ok(Assignment {
            has_linked_sites: !sites.is_empty(),
        })
    }
}

/// Which certificates a device has, or had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDeviceCertificates {
    pub device: DeviceId,
}

impl Rpc for ListDeviceCertificates {
    type Reply = Vec<CertificateId>;

    fn target(&self) -> Target<'_> {
        Target::key(self.device.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.certificates_of(&self.device)
    }
}

/// A page of all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListCertificates {
    /// In which shards.
    pub shards: Vec<ShardId>,
    /// Which.
    pub filter: Filter,
    /// After this one.
    pub after: Option<CertificateId>,
    /// At most so many.
    pub limit: u32,
}

impl Rpc for ListCertificates {
    type Reply = CertificatePage;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| {
            owner::page(shards, &self.filter, self.after, self.limit as usize)
        };
        fleet.read_all(&self.shards, read).await
    }
}

/// How many end in which month.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountExpiries {
    /// In which shards.
    pub shards: Vec<ShardId>,
    /// Which.
    pub filter: Filter,
}

impl Rpc for CountExpiries {
    type Reply = Vec<(Month, u64)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read =
            move |shards: &[Arc<Shard>]| owner::ends(shards, &self.filter).map(Vec::from_iter);
        fleet.read_all(&self.shards, read).await
    }
}

/// Devices came with these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCertificateUses {
    pub uses: Vec<(CertificateId, Timestamp)>,
}

impl Rpc for RecordCertificateUses {
    type Reply = Vec<(CertificateId, CertificateId)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.note_uses(self.uses).await
    }
}

/// These devices have these certificates no more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnassignCertificates {
    pub pairs: Vec<(DeviceId, CertificateId)>,
}

impl Rpc for UnassignCertificates {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.unassign(self.pairs).await
    }
}

/// A page of those in these shards, by age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListCertificatesByAge {
    pub shards: Vec<ShardId>,
    pub filter: Filter,
    pub order: ByAge,
}

impl Rpc for ListCertificatesByAge {
    type Reply = CertificatePage;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| owner::by_age(shards, &self.filter, self.order);
        fleet.read_all(&self.shards, read).await
    }
}
