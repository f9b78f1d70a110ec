//! The stored owner of a device ID. [`Binding::decide`] implements the table of states in
//! `docs/design/identity.md`.

mod marker;
mod request;
#[cfg(test)]
mod tests;
mod unbound;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::{
    marker::{ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE, EditSource, enrollment_marker},
    request::BindRequest,
    unbound::HolderEvidence,
};
use crate::{
    certificates::{CertificateId, Status},
    time::Timestamp,
};

/// A holder has several keys during a renewal, and after an operator has added a certificate.
pub const HOLDER_KEYS_MAX: usize = 4;
/// Older revoked keys are known only as long as their certificates have a record.
const REVOKED_KEYS_MAX: usize = 16;
/// An operator can issue several certificates before the new hardware uses one.
const SUCCESSORS_MAX: usize = 8;

/// The owner of a device ID. It outlives the device's record. Part of the storage and wire formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    pub state: BindingState,
    /// In the state `Open`, the holder that the next enrollment replaces.
    pub holder: Option<Holder>,
    /// Increases with each deletion and each change of holder.
    pub generation: u64,
    /// The device was deleted, and no hardware has enrolled or renewed since. The old unit may still connect.
    pub is_released: bool,
    pub revoked_keys: Vec<String>,
    /// The certificates that the ID had at the last change of holder, until they are deactivated.
    pub to_retire: Vec<CertificateId>,
    /// An operator's certificates for new hardware. The old unit may stay in the field for a long
    /// time, so the holder changes only at the first use of one of them.
    pub successors: Vec<CertificateId>,
    /// In the state `Moved`: the new site, if the cloud has named one.
    pub moved_to: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BindingState {
    #[default]
    Free,
    Held,
    /// An operator allows one more enrollment.
    Open,
    /// At an edge site: the cloud has moved the device elsewhere.
    Moved,
}

/// The hardware that holds an ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// Hashes of its public keys, the newest last. Empty for a password or a shared key.
    pub keys: Vec<String>,
    /// The keys of the certificates that an operator has added, or that an earlier release has issued.
    pub added_keys: Vec<String>,
    /// Its newest certificate.
    pub certificate: Option<CertificateId>,
    pub since: Option<Timestamp>,
}

/// A certificate that is about to become valid for an ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    pub certificate: CertificateId,
    /// `None` for the key of a bootstrap certificate, which a whole batch can share.
    pub key: Option<String>,
    /// See [`Binding::key_status`].
    pub key_status: Option<Status>,
    /// The certificate that it renews.
    pub predecessor: Option<CertificateId>,
}

/// A certificate that is no longer valid for an ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    pub certificate: CertificateId,
    pub key: Option<String>,
    pub is_revoked: bool,
    /// The ID was held only through that certificate.
    pub frees_id: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindingEvent {
    /// A device asks with a bootstrap certificate, or with its manufacturer's certificate.
    Enroll {
        applicant: Applicant,
        /// The start of the block that is in force. The revocation list stores blocks.
        blocked_at: Option<Timestamp>,
        /// The template has `reprovision: always`.
        may_take_over: bool,
    },
    /// A device asks with a certificate of this ID.
    Renew {
        applicant: Applicant,
        /// That certificate has lost its validity since the device authenticated.
        is_superseded: bool,
    },
    /// An operator requests a certificate, or approves the one with which a device has connected.
    Issue(Applicant),
    /// An operator adds, attaches or imports an existing certificate.
    Record(Applicant),
    /// A device uses a certificate for the first time.
    FirstUse(Applicant),
    /// The last active certificate of a key was revoked, deactivated or detached.
    Withdraw(Withdrawal),
    /// An operator allows one more enrollment.
    Allow,
    /// An operator withdraws that permission, or blocks the device.
    Close,
    /// The other side of a site link has enrolled a new holder with this key.
    Adopt {
        key: String,
        /// The ID was enrolled or open on this side. Otherwise only a deleted device is replaced.
        replaces_marker: bool,
    },
    /// The device is deleted.
    Release,
    /// At an edge site: the cloud moves the device to this other site, or to none.
    Move(Option<String>),
    /// At an edge site: the cloud assigns the device to this site.
    Return,
    /// The certificates in `to_retire` are deactivated.
    Retired,
}

/// A refusal. Each message names the action that helps.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EnrollmentDeniedError {
    #[error(
        "only listed devices are admitted, and this device is not registered: register it first"
    )]
    Unlisted,
    #[error(
        "{}: to let other hardware enroll, run `umbel ctl device replace-hardware ID`, or set the attribute \
         `{ENROLLMENT_ATTRIBUTE}` to `{ENROLLMENT_ALLOWED}`",
        .0.map_or_else(
            || "a device with this name has enrolled or connected before".to_owned(),
            |id| format!("this device ID already has the certificate {id}"),
        )
    )]
    Taken(Option<CertificateId>),
    #[error(
        "this device ID is blocked: run `umbel ctl device replace-hardware ID` to let other hardware enroll, or \
         `umbel ctl device unblock ID`. Create a deleted device again before you replace its hardware"
    )]
    Blocked,
    #[error(
        "this key is revoked: run `umbel ctl device replace-hardware ID` and enroll with a new key, or run \
         `umbel ctl certificate create ID`"
    )]
    RevokedKey,
    #[error(
        "this device ID has moved {}, or move it back with `umbel ctl device edit ID --site SITE` in the cloud",
        .0.as_ref().map_or_else(
            || "out of this site: enroll it where the cloud has assigned it".to_owned(),
            |site| format!("to the site `{site}`: enroll it there"),
        )
    )]
    Moved(Option<String>),
}

impl BindingState {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Free => "free",
            Self::Held => "held",
            Self::Open => "open",
            Self::Moved => "moved",
        }
    }
}

impl Binding {
    /// Returns the binding after an event. `certificates` are all that the ID has had.
    pub fn decide(
        &self,
        event: &BindingEvent,
        certificates: &[CertificateId],
        now: Timestamp,
    ) -> Result<Self, EnrollmentDeniedError> {
        use BindingState::{Free, Held, Moved, Open};

        if event.applicant().is_some() {
            self.check_not_moved()?;
        }

        let mut next = self.clone();
        match event {
            BindingEvent::Enroll {
                applicant,
                blocked_at,
                may_take_over,
            } => {
                let is_holder = self.is_held_by(applicant, *blocked_at);
                self.admit(applicant, is_holder, blocked_at.is_some(), *may_take_over)?;
                next.enroll(is_holder, certificates, now);
            },
            BindingEvent::Renew { is_superseded, .. } if *is_superseded => return Err(self.taken()),
            BindingEvent::Renew { applicant, .. } => {
                self.check_key(applicant)?;
                next.is_released = false;
            },
            BindingEvent::Issue(applicant) => {
                next.add_for_operator(applicant, now);
                next.state = Held;
            },
            BindingEvent::Record(applicant) => next.add_for_operator(applicant, now),
            BindingEvent::FirstUse(used) if self.successors.contains(&used.certificate) => {
                next.change_holder(certificates, now);
                next.to_retire.retain(|id| !self.successors.contains(id));
            },
            BindingEvent::FirstUse(_) => return Ok(next),
            BindingEvent::Withdraw(withdrawal) => next.withdraw(withdrawal),
            BindingEvent::Allow => next.state = Open,
            BindingEvent::Close if self.state == Open && self.holder.is_some() => next.state = Held,
            BindingEvent::Close if self.state == Open => next.state = Free,
            BindingEvent::Adopt {
                key,
                replaces_marker,
            } if self.state != Moved && (self.is_released || *replaces_marker) => {
                next.change_holder(certificates, now);
                next.holder.get_or_insert_default().keys.push(key.clone());
            },
            BindingEvent::Release if self.state != Moved => next.release(),
            BindingEvent::Move(site) => {
                next.vacate(Moved);
                next.moved_to.clone_from(site);
            },
            // The record and the certificates from the cloud now show who holds the ID.
            BindingEvent::Return if self.state == Moved => {
                next = Self {
                    revoked_keys: next.revoked_keys,
                    ..Self::default()
                };
            },
            BindingEvent::Retired => next.to_retire.clear(),
            BindingEvent::Close
            | BindingEvent::Adopt { .. }
            | BindingEvent::Release
            | BindingEvent::Return => {},
        }

        if let Some(applicant) = event.applicant() {
            next.add_to_holder(applicant, now);
        }
        Ok(next)
    }

    /// Fails at an edge site that the ID has left.
    pub fn check_not_moved(&self) -> Result<(), EnrollmentDeniedError> {
        if self.state == BindingState::Moved {
            return Err(EnrollmentDeniedError::Moved(self.moved_to.clone()));
        }
        Ok(())
    }

    /// Returns the status that counts for a key, given the ID's certificates for that key.
    pub fn key_status(
        &self,
        key: Option<&String>,
        certificates: &[(CertificateId, Status)],
    ) -> Option<Status> {
        let has_status = |wanted: &Status| {
            certificates.iter().any(|(id, status)| {
                let is_retiring = *status == Status::Active && self.must_retire(*id, key);
                *wanted
                    == if is_retiring {
                        Status::Inactive
                    } else {
                        *status
                    }
            })
        };
        [Status::Active, Status::Revoked, Status::Inactive]
            .into_iter()
            .find(has_status)
    }

    /// Whether a certificate belongs to a former holder and has not been deactivated yet.
    pub fn must_retire(&self, certificate: CertificateId, key: Option<&String>) -> bool {
        let is_current = self.holder.as_ref().is_some_and(|holder| {
            holder.certificate == Some(certificate)
                || key
                    .is_some_and(|key| holder.keys.contains(key) || holder.added_keys.contains(key))
        });
        self.to_retire.contains(&certificate) && !is_current
    }

    fn admit(
        &self,
        applicant: &Applicant,
        is_holder: bool,
        is_blocked: bool,
        may_take_over: bool,
    ) -> Result<(), EnrollmentDeniedError> {
        if !is_holder && self.state != BindingState::Open && is_blocked {
            return Err(EnrollmentDeniedError::Blocked);
        }
        self.check_key(applicant)?;

        if !is_holder && self.state == BindingState::Held && !may_take_over {
            return Err(self.taken());
        }
        Ok(())
    }

    /// An open ID always gets a new holder, because the other side of a site link may have enrolled
    /// another unit. If it is the same hardware, it keeps what an operator has added.
    fn enroll(&mut self, is_holder: bool, certificates: &[CertificateId], now: Timestamp) {
        if is_holder && self.state == BindingState::Held {
            self.is_released = false;
            return;
        }
        let same_hardware = self.holder.take().filter(|_| is_holder);
        self.change_holder(certificates, now);
        if let Some((new, old)) = self.holder.as_mut().zip(same_hardware) {
            new.added_keys = old.added_keys;
        }
    }

    fn add_for_operator(&mut self, applicant: &Applicant, now: Timestamp) {
        if self.state == BindingState::Open || self.is_released || !self.successors.is_empty() {
            push_bounded(&mut self.successors, &applicant.certificate, SUCCESSORS_MAX);
        }
        if let Some(key) = &applicant.key {
            self.revoked_keys.retain(|revoked| revoked != key);
            let holder = self.holder.get_or_insert_with(|| Holder::since(now));
            push_bounded(&mut holder.added_keys, key, HOLDER_KEYS_MAX);
        }
    }

    fn withdraw(&mut self, withdrawal: &Withdrawal) {
        let key = withdrawal.key.as_ref();
        self.successors.retain(|id| *id != withdrawal.certificate);
        if let Some(holder) = &mut self.holder {
            holder.keys.retain(|held| Some(held) != key);
            holder.added_keys.retain(|held| Some(held) != key);
        }
        if let Some(key) = key.filter(|_| withdrawal.is_revoked) {
            push_bounded(&mut self.revoked_keys, key, REVOKED_KEYS_MAX);
        }
        if withdrawal.frees_id && self.state == BindingState::Held {
            self.vacate(BindingState::Free);
        }
    }

    fn release(&mut self) {
        self.vacate(BindingState::Free);
        self.generation += 1;
        self.is_released = true;
    }

    fn vacate(&mut self, state: BindingState) {
        self.state = state;
        self.holder = None;
        self.successors.clear();
    }

    fn is_held_by(&self, applicant: &Applicant, blocked_at: Option<Timestamp>) -> bool {
        let Some(holder) = &self.holder else {
            return false;
        };
        let has_key = applicant
            .key
            .as_ref()
            .is_some_and(|key| holder.keys.contains(key));
        // Without a status, the certificate was never recorded, or has expired long ago.
        let is_known = holder.certificate == Some(applicant.certificate)
            || has_key && applicant.key_status.is_none();
        applicant.key_status == Some(Status::Active) || is_known && holder.since >= blocked_at
    }

    fn check_key(&self, applicant: &Applicant) -> Result<(), EnrollmentDeniedError> {
        let is_listed = applicant
            .key
            .as_ref()
            .is_some_and(|key| self.revoked_keys.contains(key));
        match applicant.key_status {
            Some(Status::Active) => Ok(()),
            Some(Status::Revoked) => Err(EnrollmentDeniedError::RevokedKey),
            _ if is_listed => Err(EnrollmentDeniedError::RevokedKey),
            Some(Status::Inactive | Status::PendingActivation) | None => Ok(()),
        }
    }

    fn taken(&self) -> EnrollmentDeniedError {
        EnrollmentDeniedError::Taken(self.holder.as_ref().and_then(|holder| holder.certificate))
    }

    fn change_holder(&mut self, certificates: &[CertificateId], now: Timestamp) {
        self.state = BindingState::Held;
        self.holder = Some(Holder::since(now));
        self.generation += 1;
        self.is_released = false;
        self.to_retire = certificates.to_vec();
        self.successors.clear();
    }

    fn add_to_holder(&mut self, applicant: &Applicant, now: Timestamp) {
        if self.state == BindingState::Free {
            self.state = BindingState::Held;
        }
        self.to_retire.retain(|id| *id != applicant.certificate);
        if applicant
            .predecessor
            .is_some_and(|id| self.successors.contains(&id))
        {
            push_bounded(&mut self.successors, &applicant.certificate, SUCCESSORS_MAX);
        }

        let holder = self.holder.get_or_insert_with(|| Holder::since(now));
        holder.certificate = Some(applicant.certificate);
        if let Some(key) = &applicant.key {
            push_bounded(&mut holder.keys, key, HOLDER_KEYS_MAX);
        }
    }
}

impl Holder {
    fn since(now: Timestamp) -> Self {
        Self {
            since: Some(now),
            ..Self::default()
        }
    }
}

impl BindingEvent {
    /// Returns the certificate that the event makes valid.
    pub const fn applicant(&self) -> Option<&Applicant> {
        if let Self::Enroll { applicant, .. }
        | Self::Renew { applicant, .. }
        | Self::Issue(applicant)
        | Self::Record(applicant)
        | Self::FirstUse(applicant) = self
        {
            Some(applicant)
        } else {
            None
        }
    }
}

/// Makes `entry` the last one, and drops the oldest one above the limit.
fn push_bounded<T: Clone + PartialEq>(entries: &mut Vec<T>, entry: &T, limit: usize) {
    entries.retain(|other| other != entry);
    entries.push(entry.clone());
    if entries.len() > limit {
        entries.remove(0);
    }
}
