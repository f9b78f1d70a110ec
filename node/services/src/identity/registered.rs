//! Certificates that are accepted by their registered fingerprint.
//!
//! On such a listener, TLS proves only that the client has the key. A chain must therefore pass
//! [`ClientCaStore::verifies`](super::ClientCaStore::verifies) before any other module sees it.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::{sync::Semaphore, time::Instant};
use umbel_actors::Refused;
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    device::Kind,
    ids::{ClientId, DeviceId, Name},
    policy::{Context, Policy},
};
use umbel_mqtt::authenticate::{
    AuthError, ConnectedClient, Credentials, Identity, Reauthorization,
};
use umbel_pki::{CertificateIdentity, ValidityPeriod, ValidityStatus, certificate_id};

use super::{AccessControl, denied, is_sdk_generated_id, trust_store::ValidCertificate};

/// Concurrent record lookups. Further clients must retry.
const LOOKUPS_MAX: usize = 1_024;
/// An unknown certificate is rejected without a lookup for this long.
const MISS_LIFETIME: Duration = Duration::from_secs(2);
const MISSES_MAX: usize = 10_000;

/// Bounds the work for certificates that anyone can create.
pub(super) struct Lookups {
    permits: Semaphore,
    misses: Mutex<HashMap<CertificateId, Instant>>,
}

impl Default for Lookups {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(LOOKUPS_MAX),
            misses: Mutex::default(),
        }
    }
}

pub(super) enum Trust {
    /// The record names the device, if any, and the policies.
    Record(ValidCertificate, Option<DeviceId>, Policy),
    /// A trusted CA signed the certificate, so the rules for such certificates apply.
    Ca,
    Rejected(String),
}

impl AccessControl {
    pub(super) async fn find_record(
        &self,
        id: CertificateId,
        is_verified: bool,
    ) -> Result<Option<Certificate>, Refused> {
        let Lookups { permits, misses } = &self.lookups;
        if !is_verified
            && misses
                .lock()
                .get(&id)
                .is_some_and(|at| at.elapsed() < MISS_LIFETIME)
        {
            return Ok(None);
        }
        let _permit = permits.try_acquire().map_err(|_busy| Refused::Overloaded)?;
        let record = self
            .registry
            .get()
            .ok_or(Refused::Stopping)?
            .certificate(&id)
            .await?;
        if record.is_none() && !is_verified {
            let mut misses = misses.lock();
            if misses.len() >= MISSES_MAX {
                misses.clear();
            }
            misses.insert(id, Instant::now());
        }
        Ok(record)
    }

    /// Decides whether to trust a chain that TLS did not verify.
    pub(super) async fn trust(
        &self,
        chain: &[CertificateDer<'static>],
        is_request: bool,
    ) -> Result<Trust, Refused> {
        let rejected = |why: &str| Ok(Trust::Rejected(why.to_owned()));
        let Some(leaf) = chain.first() else {
            return rejected("the client has no certificate");
        };
        let now = self.clock.wall();
        let is_verified = self.authorities.verifies(chain, now);
        let record = match self.find_record(certificate_id(leaf), is_verified).await? {
            Some(record) if record.is_trusted_without_ca() => record,
            _ if is_verified => return Ok(Trust::Ca),
            _ => return rejected("the certificate is not registered, and no trusted CA signed it"),
        };
        let (Ok(bearer), Ok(period)) = (
            CertificateIdentity::from_certificate(leaf),
            ValidityPeriod::from_certificate(leaf),
        ) else {
            return rejected("the certificate has no single common name");
        };
        if record.status != Status::Active {
            return rejected(&format!("the certificate is {}", record.status));
        }
        if period.status_at(now) != ValidityStatus::Valid {
            return rejected("the certificate has expired, or is not valid yet");
        }
        let device = record.device.clone();
        if self.is_blocked(device.as_ref(), &bearer, chain) {
            return rejected("the certificate is revoked, or its device is blocked");
        }
        let policy = match &device {
            Some(device) if !self.is_admitted(device).await? => {
                return rejected("the device is not listed");
            },
            Some(device) => {
                self.effective_policy(device, &bearer, Some(record), is_request)
                    .await?
            },
            None => self
                .policy_without_device(&self.policies_of(&bearer, Some(record), is_request).await?),
        };
        self.record_use(&bearer);
        Ok(Trust::Record(
            ValidCertificate {
                bearer,
                until: period.expires_at(),
            },
            device,
            policy,
        ))
    }

    fn is_blocked(
        &self,
        device: Option<&DeviceId>,
        bearer: &CertificateIdentity,
        chain: &[CertificateDer<'_>],
    ) -> bool {
        self.has_revoked(&bearer.certificate_id)
            || device.is_some_and(|device| self.revocation_reason(device, bearer, chain).is_some())
    }

    fn policy_without_device(&self, attached: &[Name]) -> Policy {
        if attached.is_empty() {
            Policy::deny_all()
        } else {
            self.policies.for_attachments(attached)
        }
    }

    /// A client that does not use the name of its thing is an app. It therefore cannot take the ID of any device.
    pub(super) async fn authenticate_registered(
        &self,
        client: ClientId,
        shown: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        let chain = shown.certificates.unwrap_or_default();
        let (valid, thing, policy) = match self
            .trust(chain, false)
            .await
            .map_err(|_unreachable| AuthError::Busy)?
        {
            Trust::Record(valid, thing, policy) => (valid, thing, policy),
            Trust::Ca => return self.authenticate_certificate(client, shown).await,
            Trust::Rejected(why) => {
                let id = chain.first().map(|leaf| certificate_id(leaf).to_string());
                return Err(denied(client, Kind::App, &id.unwrap_or_default(), &why));
            },
        };
        let is_assigned = shown.is_assigned || is_sdk_generated_id(client.as_str());
        let client = thing
            .clone()
            .filter(|_| is_assigned)
            .map_or(client, ClientId::from);
        let context = registered_context(client, thing);
        let is_device = context.is_thing();
        Ok(Identity {
            kind: if is_device { Kind::Device } else { Kind::App },
            policy: policy.compile(&context),
            device: context.thing.filter(|_| is_device),
            client: context.client,
            principal: valid.bearer.certificate_id,
            until: Some(valid.until),
            profile: None,
        })
    }

    pub(super) fn reauthorize_registered(
        &self,
        known: ConnectedClient<'_>,
        thing: Option<&DeviceId>,
    ) -> Reauthorization {
        let chain = known.certificates.unwrap_or_default();
        let bearer = chain
            .first()
            .and_then(|leaf| CertificateIdentity::from_certificate(leaf).ok());
        let Some(bearer) = bearer.filter(|bearer| !self.is_blocked(thing, bearer, chain)) else {
            return Reauthorization::Revoked;
        };
        let policy = match thing {
            Some(device) => self.cached_effective_policy(device, &bearer),
            None => self.policy_without_device(&self.cached_policies(&bearer)),
        };
        Reauthorization::NewPolicy(
            policy.compile(&registered_context(known.client.clone(), thing.cloned())),
        )
    }
}

pub(super) fn registered_context(client: ClientId, thing: Option<DeviceId>) -> Context {
    Context {
        thing,
        is_registered: true,
        ..Context::new(client)
    }
}
