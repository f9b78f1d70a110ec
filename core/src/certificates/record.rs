//! Certificate records and their updates.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    CertificateId, CertificateOrigin, ClientIdScope, DEVICES_MAX, ExpiryWindow,
    INLINE_POLICY_BYTES_MAX, InlinePolicies, Status,
};
use crate::{
    extensions::Extensions,
    ids::{DeviceId, Name},
    time::Timestamp,
};

/// Longest certificate, as PEM.
pub const PEM_BYTES_MAX: usize = 4 << 10;
/// Maximum policies attached to one certificate.
pub const POLICIES_MAX: usize = 10;
/// Maximum length of the other strings.
const TEXT_BYTES_MAX: usize = 256;

/// Rounds down to the hour, which is the precision of `last_used`.
pub const fn floor_to_hour(at: Timestamp) -> Timestamp {
    const HOUR: u64 = 3_600_000;
    Timestamp::from_millis(at.millis() - at.millis() % HOUR)
}

/// The record of a certificate. The module `encoding` has its stored and wire form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub id: CertificateId,
    pub status: Status,
    /// The ID of the issuing CA's certificate, if known.
    pub issuer: Option<CertificateId>,
    /// In hex. Empty if only the ID is known.
    pub serial: String,
    /// Empty if only the ID is known.
    pub common_name: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The device that the certificate authenticates.
    pub device: Option<DeviceId>,
    pub policies: Vec<Name>,
    pub origin: CertificateOrigin,
    /// The registration time.
    pub made_at: Timestamp,
    pub changed_at: Timestamp,
    /// The hour of the last connection or request with this certificate.
    pub last_used: Option<Timestamp>,
    /// Increases with each change.
    pub revision: u64,
    /// Empty if only the ID is known.
    pub pem: String,
    /// The last expiry warning that was sent.
    pub warned: Option<ExpiryWindow>,
    /// The predecessor, which is retired once the device uses this certificate.
    pub replaces: Option<CertificateId>,
    pub client_ids: ClientIdScope,
    /// The attached devices after `device`.
    pub other_devices: Vec<DeviceId>,
    /// The documents of those `policies` that are not in the catalog.
    pub inline_policies: InlinePolicies,
    /// The time at which its just-in-time device was deleted. The next connect applies the template again.
    pub device_deleted_at: Option<Timestamp>,
    /// The time at which a [binding](crate::device::Binding::successors) began to wait for its first use.
    pub successor_since: Option<Timestamp>,
    /// Fields of later releases.
    pub extensions: Extensions,
}

/// The precondition of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatePrecondition {
    /// Unconditional.
    Any,
    /// The certificate must not be registered yet.
    Absent,
    Revision(u64),
}

/// The reason why an update is rejected. The variant order is part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum CertificateConflict {
    /// The precondition failed.
    #[error("{}", match .revision {
        Some(revision) => format!("the certificate is already registered, with revision {revision}"),
        None => "the certificate is not registered".to_owned(),
    })]
    Revision {
        /// The current revision, if the certificate is registered.
        revision: Option<u64>,
    },
    /// The status transition is not allowed.
    #[error("a certificate that is {from} cannot become {to}")]
    Status { from: Status, to: Status },
    #[error("the certificate is too large: {0}")]
    TooLarge(std::borrow::Cow<'static, str>),
    #[error("the certificate is active: make it inactive or revoke it before you delete it")]
    Active,
}

/// The result of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateUpdate {
    Unchanged(Box<Certificate>),
    /// The record to store.
    Changed(Box<Certificate>),
}

/// Validates an update and computes the new record. Idempotent, so a caller can retry after a lost
/// response.
pub fn decide_update(
    current: Option<&Certificate>,
    mut updated: Certificate,
    precondition: CertificatePrecondition,
    now: Timestamp,
) -> Result<CertificateUpdate, CertificateConflict> {
    updated.normalize_attachments();
    updated.check()?;
    // A caller that builds the record from the certificate itself cannot supply fields that it does not know.
    if let Some(current) = current.filter(|_| updated.extensions.is_empty()) {
        updated.extensions = current.extensions.clone();
    }

    let updated = Certificate {
        revision: current.map_or(1, |current| current.revision + 1),
        made_at: current.map_or(now, |current| current.made_at),
        last_used: current.map_or(updated.last_used, |current| current.last_used),
        warned: current.and_then(|current| current.warned),
        changed_at: now,
        ..updated
    };

    if let Some(current) = current {
        let candidate = Certificate {
            revision: current.revision,
            changed_at: current.changed_at,
            ..updated.clone()
        };
        if candidate == *current {
            return Ok(CertificateUpdate::Unchanged(Box::new(candidate)));
        }
    }

    let revision = current.map(|current| current.revision);
    let meets_precondition = match precondition {
        CertificatePrecondition::Any => true,
        CertificatePrecondition::Absent => revision.is_none(),
        CertificatePrecondition::Revision(expected) => revision == Some(expected),
    };
    if !meets_precondition {
        return Err(CertificateConflict::Revision { revision });
    }

    if let Some(from) = current.map(|current| current.status)
        && !from.may_become(updated.status)
    {
        let to = updated.status;
        return Err(CertificateConflict::Status { from, to });
    }
    Ok(CertificateUpdate::Changed(Box::new(updated)))
}

impl Certificate {
    /// Whether the record alone makes the certificate trusted. Other certificates lose their trust with their CA.
    pub fn is_trusted_without_ca(&self) -> bool {
        matches!(
            self.origin,
            CertificateOrigin::Registered | CertificateOrigin::Imported
        )
    }
}

/// The last second that the revocation list can hold.
pub const UNKNOWN_EXPIRY: Timestamp = Timestamp::from_millis(u32::MAX as u64 * 1000);

impl Certificate {
    /// Returns the record with `last_used` updated, or `None` if it is current. This update needs
    /// no change notification.
    pub fn with_last_used(&self, at: Timestamp) -> Option<Self> {
        let hour = Some(floor_to_hour(at));
        (self.last_used < hour).then(|| Self {
            last_used: hour,
            ..self.clone()
        })
    }

    /// Creates a record for a certificate of which only the ID is known.
    pub fn from_id(id: CertificateId, status: Status) -> Self {
        Self {
            id,
            status,
            issuer: None,
            serial: String::new(),
            common_name: String::new(),
            not_before: Timestamp::default(),
            // The expiry is unknown, so a revocation must not lapse early.
            not_after: UNKNOWN_EXPIRY,
            device: None,
            policies: Vec::new(),
            origin: CertificateOrigin::Other(String::new()),
            made_at: Timestamp::default(),
            changed_at: Timestamp::default(),
            last_used: None,
            revision: 0,
            pem: String::new(),
            warned: None,
            replaces: None,
            client_ids: ClientIdScope::Default,
            other_devices: Vec::new(),
            inline_policies: InlinePolicies::new(),
            device_deleted_at: None,
            successor_since: None,
            extensions: Extensions::NONE,
        }
    }

    pub fn has_known_expiry(&self) -> bool {
        self.not_after < UNKNOWN_EXPIRY
    }

    fn check(&self) -> Result<(), CertificateConflict> {
        let too_large = |reason: &'static str| Err(CertificateConflict::TooLarge(reason.into()));
        if self.pem.len() > PEM_BYTES_MAX {
            return too_large("its PEM text can have at most 4 KiB");
        }
        if self.policies.len() > POLICIES_MAX {
            return too_large("at most 10 policies can be attached to it");
        }

        let inline_bytes: usize = self
            .inline_policies
            .values()
            .map(|document| document.len())
            .sum();
        if inline_bytes > INLINE_POLICY_BYTES_MAX {
            return too_large("its inline policies can have at most 8 KiB together");
        }
        if self.devices().count() > DEVICES_MAX {
            return too_large("it can be attached to at most 100 devices");
        }

        let texts = [&self.serial, &self.common_name, self.origin.as_str()];
        if texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return too_large("its names can have at most 256 bytes");
        }
        Ok(())
    }
}
