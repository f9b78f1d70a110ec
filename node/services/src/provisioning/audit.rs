//! Who got an identity and who did not, in the audit log: with the cause and what to do.

use std::{
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{counter, describe_counter};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;
use umbel_core::{
    audit::{Entry, Proof, Refusals, Stamp},
    ids::{DeviceId, Name},
};
use umbel_mqtt::broker::Asker;

use super::{enrolment::Declined, error::Refusal};
use crate::{
    Services,
    certificates::{Door, REQUESTS},
};

/// When refusals of one certificate are summed up, a little after their minute.
const SUM_AFTER: Duration = Duration::from_secs(61);

pub(super) fn describe() {
    describe_counter!(
        REQUESTS,
        "Provisioning requests across all methods, by outcome (accepted, waiting, or the error code)"
    );
    counter!(REQUESTS, "outcome" => "accepted").increment(0);
}

pub(super) struct Journal {
    services: Weak<Services>,
    /// With `count` it names entries: no other run of a node has this number.
    origin: u64,
    count: AtomicU64,
    refusals: Arc<Mutex<Refusals>>,
}

impl Journal {
    pub(super) fn new(services: &Arc<Services>) -> Self {
        Self {
            services: Arc::downgrade(services),
            origin: rand::random(),
            count: AtomicU64::new(0),
            refusals: Arc::default(),
        }
    }

    /// A device got its name.
    pub(super) fn made(&self, asker: &Asker, template: &Name, device: &DeviceId) {
        counter!(REQUESTS, "outcome" => "accepted").increment(1);
        let said = json!({ "door": Door::Claim.word(), "template": template.as_str() }).to_string();
        let entry = self.entry(asker, 200).map(|entry| Entry {
            name: Some(device.as_str().to_owned()),
            device: Some(device.as_str().to_owned()),
            kind: "device".to_owned(),
            after: Some(said),
            ..entry
        });
        self.write(entry.into_iter().collect());
    }

    /// A device got nothing by the template or authority of this name. A thousand refusals of one client for one cause are one
    /// entry that counts them.
    pub(super) fn refused(
        &self,
        asker: &Asker,
        door: Door,
        name: Option<&Name>,
        refusal: &Refusal,
    ) {
        counter!(REQUESTS, "outcome" => refusal.code).increment(1);
        let said = json!({ "door": door.word(), "code": refusal.code, "why": refusal.why });
        let kind = if door == Door::FirstConnect {
            "authority"
        } else {
            "template"
        };
        let entry = self.entry(asker, refusal.status).map(|entry| Entry {
            kind: kind.to_owned(),
            name: name.map(Name::to_string),
            after: Some(said.to_string()),
            ..entry
        });
        let first = entry.and_then(|entry| self.refusals.lock().add(entry.bounded()));
        let Some(first) = first else { return };
        tracing::info!(client = %asker.client, address = %asker.address, door = door.word(), code = refusal.code, why = refusal.why,
            "provisioning request rejected");
        self.write(vec![first]);
        self.sum_up_later();
    }

    /// An authority's certificate that nobody knew is on record. Its device has a name, or waits for people.
    pub(super) fn received(&self, asker: &Asker, authority: &Name, device: Option<&DeviceId>) {
        let outcome = if device.is_some() {
            "accepted"
        } else {
            "waiting"
        };
        counter!(REQUESTS, "outcome" => outcome).increment(1);
        let said = json!({ "door": Door::FirstConnect.word(), "authority": authority.as_str(), "outcome": outcome }).to_string();
        let device = device.map(|device| device.as_str().to_owned());
        let certificate = asker.principal.as_ref().to_owned();
        let entry = self.entry(asker, 200).map(|entry| Entry {
            kind: if device.is_some() {
                "device"
            } else {
                "certificate"
            }
            .to_owned(),
            name: device.clone().or(Some(certificate)),
            device,
            after: Some(said),
            ..entry
        });
        self.write(entry.into_iter().collect());
    }

    /// The certificate service made a certificate (`true`), told one again, or refused. What is repeated is counted.
    pub(super) fn of_controller(
        &self,
        device: Option<&DeviceId>,
        from: Option<IpAddr>,
        outcome: Result<bool, &Declined>,
    ) {
        let door = Door::F2.word();
        let (status, label, said) = match outcome {
            Ok(true) => (200, "accepted", json!({ "door": door })),
            Ok(false) => (
                200,
                "accepted",
                json!({ "door": door, "outcome": "repeated" }),
            ),
            Err(declined) => (
                declined.status,
                declined.code(),
                json!({ "door": door, "code": declined.code(), "why": declined.why }),
            ),
        };
        counter!(REQUESTS, "outcome" => label).increment(1);
        let device = device.map(|device| device.as_str().to_owned());
        let entry = self.anonymous(status).map(|entry| Entry {
            // Whom they claim to be: what is repeated is counted for each.
            by: device.clone().unwrap_or_default(),
            address: from,
            verb: Door::F2.verb().to_owned(),
            kind: "device".to_owned(),
            name: device.clone(),
            device: device.clone(),
            after: Some(said.to_string()),
            ..entry
        });
        if outcome == Ok(true) {
            tracing::info!(device, "issued a controller certificate");
            return self.write(entry.into_iter().collect());
        }
        let first = entry.and_then(|entry| self.refusals.lock().add(entry.bounded()));
        let Some(first) = first else { return };
        if let Err(Declined { why, .. }) = outcome {
            tracing::info!(device, why, "controller certificate request rejected");
        }
        self.write(vec![first]);
        self.sum_up_later();
    }

    fn sum_up_later(&self) {
        let (refusals, services) = (Arc::clone(&self.refusals), Weak::clone(&self.services));
        // Ends by itself, and there are no more of them than refusals that are told apart.
        drop(tokio::spawn(async move {
            sleep(SUM_AFTER).await;
            let Some(services) = services.upgrade() else {
                return;
            };
            let now = Some(services.clock.wall());
            let sums = refusals.lock().take(now);
            note(services.as_ref(), sums).await;
        }));
    }

    fn entry(&self, asker: &Asker, status: u16) -> Option<Entry> {
        Some(Entry {
            by: asker.client.as_str().to_owned(),
            proof: Proof::Certificate(asker.principal.as_ref().to_owned()),
            address: Some(asker.address),
            ..self.anonymous(status)?
        })
    }

    fn anonymous(&self, status: u16) -> Option<Entry> {
        let at = self.services.upgrade()?.clock.wall();
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let origin = self.origin;
        let stamp = Stamp { at, origin, number };
        Some(Entry {
            request: stamp.text(),
            stamp,
            by: String::new(),
            proof: Proof::Nothing,
            address: None,
            verb: Door::Claim.verb().to_owned(),
            kind: "template".to_owned(),
            name: None,
            device: None,
            status,
            before: None,
            after: None,
            count: 1,
        })
    }

    /// No device waits for this.
    fn write(&self, entries: Vec<Entry>) {
        if let Some(services) = self.services.upgrade() {
            drop(tokio::spawn(async move {
                note(services.as_ref(), entries).await;
            }));
        }
    }
}

async fn note(services: &Services, entries: Vec<Entry>) {
    if entries.is_empty() || !services.fleet.has_audit_log() {
        return;
    }
    let entries = entries.into_iter().map(Entry::bounded).collect();
    if let Err(error) = services.fleet.note(entries).await {
        tracing::warn!(%error, "cannot write the audit log: provisioning results are recorded only in this log");
    }
}
