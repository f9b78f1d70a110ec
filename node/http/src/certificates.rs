//! What the API asks of certificates: one narrow trait. The rules and their words are core's.

use std::collections::BTreeMap;

use thiserror::Error;
use umbel_actors::{CertificateError, CertificatePage};
use umbel_core::{
    catalog::Name,
    certificate::{ByAge, Certificate, CertificateId, Filter, Month, Status},
    ids::{ClientId, DeviceId},
    time::Timestamp,
};

use crate::{catalog, port::BoxFuture};

/// Why nothing was done, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The owner refuses, or a rule forbids it.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The list of who is refused was not changed.
    #[error(transparent)]
    List(#[from] catalog::Refused),
    /// There is nothing to do this to.
    #[error("{0}")]
    Nothing(String),
    /// The text is no certificate that could be a device's.
    #[error("{0}")]
    Malformed(String),
}

impl From<umbel_actors::Refused> for Refused {
    fn from(refused: umbel_actors::Refused) -> Self {
        Self::Certificate(refused.into())
    }
}

/// What came of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The certificates as they are now.
    pub certificates: Vec<Certificate>,
    /// Who was connected with them, and is not any more.
    pub disconnected: Vec<ClientId>,
    /// Who still is: their nodes did not answer in time.
    pub remaining: Vec<ClientId>,
}

/// Certificates as things that are known.
pub trait Certificates: Send + Sync + 'static {
    /// What a certificate says of itself, from its PEM text.
    fn read(&self, pem: &str) -> Result<Certificate, Refused>;
    /// Has a certificate be known. The same again changes nothing.
    fn register(&self, certificate: Certificate) -> BoxFuture<'_, Result<Certificate, Refused>>;
    /// What is known of one.
    fn get(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>>;
    /// A page in the order of ids.
    fn list(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<CertificatePage, Refused>>;
    /// A page by age, for which all are read.
    fn by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> BoxFuture<'_, Result<Vec<Certificate>, Refused>>;
    /// How many end in which month.
    fn ends(&self, filter: Filter) -> BoxFuture<'_, Result<BTreeMap<Month, u64>, Refused>>;
    /// Says what a certificate is worth from now on. When it returns, connections that it opened are over if it is worth nothing.
    fn set_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'_, Result<Changed, Refused>>;
    /// Revokes all certificates of a device that are known, and until a time refuses all others that were made before now.
    fn revoke_device(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> BoxFuture<'_, Result<Changed, Refused>>;
    /// The end of the block of a device, if it is blocked now.
    fn blocked_until(&self, _device: &DeviceId) -> Option<Timestamp> {
        None
    }
    /// Lets a device in again with those that are not revoked themselves.
    fn readmit_device(&self, device: DeviceId) -> BoxFuture<'_, Result<(), Refused>>;
    /// Says whose a certificate is from now on, if nothing else was said of it since it was read.
    fn assign(
        &self,
        certificate: Certificate,
        device: Option<DeviceId>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>>;
    /// Says which policies a certificate has from now on, if nothing else was said of it since it was read. When it returns,
    /// connections that it opened go on under these, but on nodes that cannot be reached.
    fn govern(
        &self,
        certificate: Certificate,
        policies: Vec<Name>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>>;
    /// Forgets a certificate that lets nobody in.
    fn delete(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>>;
}
