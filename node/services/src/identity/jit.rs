//! Devices that nobody knows, with certificates of authorities that want theirs to be on record.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, Name},
};
use umbel_mqtt::{
    authenticate::{AuthError, Credentials, Denied},
    peer::ListenerId,
};
use umbel_pki::{Bearer, is_signed_by_site};

use super::{AccessControl, denied};

/// A device whose certificate is not active, or not on record at all.
#[derive(Clone, Copy, Debug)]
pub struct Newcomer<'a> {
    /// What it calls itself.
    pub client: &'a ClientId,
    /// Where it came in.
    pub listener: &'a ListenerId,
    /// Where it comes from.
    pub address: IpAddr,
    /// What it showed, leaf first.
    pub chain: &'a [CertificateDer<'static>],
}

/// What becomes of a newcomer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// It is this device.
    Device(DeviceId),
    /// It is to come again, for this reason.
    Later(String),
    /// It is refused, for this reason.
    Never(String),
}

/// Who receives newcomers.
pub trait Reception: Send + Sync {
    /// Whether a certificate is good only if it is on record. The chain, leaf first, was verified.
    fn wants_record_of(&self, chain: &[CertificateDer<'_>]) -> bool;
    /// The sites at which a device has to be for a verified chain to be good, or why it is good for none.
    fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<Name>, String>;
    /// Notes that a certificate for bootstrap is not good, and says why.
    fn refuse_claim(&self, newcomer: Newcomer<'_>) -> Option<String>;
    /// Takes one in, if that may be.
    fn receive<'a>(&'a self, newcomer: Newcomer<'a>) -> BoxFuture<'a, Received>;
}

impl AccessControl {
    /// Says who receives newcomers. Only the first call counts.
    pub fn receive_by(&self, reception: std::sync::Arc<dyn Reception>) {
        if self.reception.set(reception).is_err() {
            tracing::warn!("a just-in-time provisioner is already attached");
        }
    }

    /// Whether a certificate lets nobody in unless it is on record.
    pub(super) fn wants_record_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        let reception = self.reception.get();
        reception.is_some_and(|reception| reception.wants_record_of(chain))
    }

    /// The device that somebody is from now on whose certificate speaks for nobody yet, for the reason `why`.
    pub(super) async fn receive(
        &self,
        client: &ClientId,
        bearer: &Bearer,
        shown: Credentials<'_>,
        why: String,
    ) -> Result<DeviceId, AuthError> {
        let refused = |why: &str| denied(client.clone(), Kind::App, &bearer.certificate_id, why);
        let chain = shown.certificates.unwrap_or_default();
        // A template would make any device that a site names.
        let reception = self
            .reception
            .get()
            .filter(|_| !chain.iter().any(is_signed_by_site));
        let reception = reception.filter(|reception| reception.wants_record_of(chain));
        let Some(reception) = reception.filter(|_| !self.has_revoked(&bearer.certificate_id))
        else {
            return Err(refused(&why));
        };
        let newcomer = Newcomer {
            client,
            listener: shown.listener,
            address: shown.address,
            chain,
        };
        match reception.receive(newcomer).await {
            Received::Device(device) => Ok(device),
            Received::Later(why) => Err(AuthError::Waiting(Box::new(Denied {
                client: client.clone(),
                kind: Kind::App,
                principal: bearer.certificate_id.clone(),
                why,
            }))),
            Received::Never(why) => Err(refused(&why)),
        }
    }
}
