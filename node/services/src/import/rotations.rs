//! Compares a certificate with those that it may replace.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use umbel_core::{
    catalog::Kind,
    certificates::{Certificate, CertificateId, CertificateOrigin, Status},
    ids::{DeviceId, Name},
    import::{
        AccessGain, Action, Baseline, CERTIFICATE, Failure, Fields, Item, Key, Report, Sibling,
        THING, names_in,
    },
    policy::Policy,
};

use super::{
    CONCURRENCY,
    certificates::local_fields,
    run::{Importer, ItemError, ItemResult, LoadedBaseline, invalid},
};
use crate::error::ServiceError;

const REFUSED_PAGE: usize = 1_000;

/// By thing.
pub(super) type Siblings = BTreeMap<String, Result<Vec<Sibling>, Failure>>;

/// A certificate that may replace others.
pub(super) struct Rotation<'a> {
    pub(super) id: &'a str,
    pub(super) gain: AccessGain,
    pub(super) siblings: &'a Siblings,
    pub(super) linked_certificate: Option<&'a str>,
    pub(super) deny_policies: &'a [String],
    pub(super) is_accepted: bool,
}

impl Rotation<'_> {
    /// Describes the withdrawals that the gain would undo, by the ID of their certificate.
    fn undone_withdrawals(
        &self,
        baseline: &Baseline,
        merged_fields: &Fields,
    ) -> ItemResult<BTreeMap<String, String>> {
        let mut withdrawals = BTreeMap::new();
        if let Some(linked) = self.linked_certificate {
            let change = "may be its predecessor, and lost access";
            withdrawals.insert(linked.to_owned(), change.to_owned());
        }
        if let Some(change) = baseline.undone_withdrawal(merged_fields, &self.gain.own_policies()) {
            withdrawals.insert(self.id.to_owned(), change);
        }

        for (thing, _) in names_in(merged_fields, THING) {
            let siblings = match self.siblings.get(thing) {
                Some(Ok(siblings)) => siblings,
                Some(Err(failure)) => return Err(ItemError::Failed(failure.clone())),
                None => continue,
            };
            let policies = self.gain.policies_of(thing, siblings);
            for sibling in siblings.iter().filter(|sibling| sibling.id != self.id) {
                if let Some(change) = sibling.baseline.undone_withdrawal(merged_fields, &policies) {
                    withdrawals.insert(sibling.id.clone(), format!("of {thing} {change}"));
                }
            }
        }
        Ok(withdrawals)
    }

    fn inherit_denials(&self, baseline: &mut Baseline, merged_fields: &Fields) {
        for (thing, _) in names_in(merged_fields, THING) {
            let Some(Ok(siblings)) = self.siblings.get(thing) else {
                continue;
            };
            for sibling in siblings.iter().filter(|sibling| sibling.id != self.id) {
                baseline.inherit_denials(&sibling.baseline, self.deny_policies);
            }
        }
    }
}

impl Importer<'_> {
    pub(super) fn track_changes(&self, baseline: &mut Baseline, current: &Certificate) {
        let local = local_fields(current);
        baseline.track_edits(&current.id.to_string(), &local, current.changed_at);
        baseline.track_withdrawals(&local, |name, inline| self.may_deny(name, inline));
    }

    /// Infers the withdrawals of a certificate that Umbel has issued, or that release 0.3 has imported.
    pub(super) fn assume_changes(&self, baseline: &mut Baseline, current: &Certificate) {
        let is_imported = current.origin == CertificateOrigin::Imported;
        if current.revision <= 1 && (is_imported || current.status != Status::Revoked) {
            return;
        }

        let has_only_placeholder =
            !current.policies.is_empty() && current.attached_policies().next().is_none();
        if is_imported || has_only_placeholder {
            baseline.assume_unrecorded_changes();
        }
        baseline.track_withdrawals(&local_fields(current), |name, inline| {
            self.may_deny(name, inline)
        });
    }

    fn may_deny(&self, name: &str, inline_document: &str) -> bool {
        let policy = if inline_document.is_empty() {
            self.services.catalog.read(|catalog| {
                let resource = catalog.get(Kind::Policy, &Name::parse(name).ok()?)?;
                Policy::parse(&Kind::Policy.redact(&resource.spec)).ok()
            })
        } else {
            Policy::parse(inline_document).ok()
        };
        policy.is_none_or(|policy| policy.denials().is_some())
    }

    /// Withholds new access that would undo a withdrawal, unless the operator accepts it.
    pub(super) async fn check_rotation(
        &self,
        rotation: Rotation<'_>,
        baseline: &mut Baseline,
        report: &mut Report,
    ) -> ItemResult<()> {
        let mut withdrawals = rotation.undone_withdrawals(baseline, &report.fields)?;
        // The removal of an expired record must not release its successor.
        if withdrawals.is_empty()
            && let Some(blocker) = baseline.blocker()
            && self
                .certificate(&Key::new(CERTIFICATE, blocker))
                .await?
                .is_none()
        {
            withdrawals.insert(blocker.to_owned(), "lost access".to_owned());
        }

        rotation.inherit_denials(baseline, &report.fields);
        baseline.set_blocker(None);
        for (other_id, change) in withdrawals {
            let cause = format!("the certificate {other_id} {change} in Umbel");
            if rotation.is_accepted {
                report
                    .warnings
                    .push(format!("it gets access, although {cause}"));
                baseline.ignore_withdrawals_of(cause);
            } else if !baseline.has_waived(&cause) {
                let effect = rotation.gain.withhold(baseline, &mut report.fields);
                report.problems.push(format!(
                    "{effect}, because {cause}: withdraw the access in the source too, or accept it with `--ignore rotation/{}`",
                    rotation.id
                ));
                baseline.set_blocker(Some(other_id));
                break;
            }
        }
        Ok(())
    }

    /// Returns a baseline with all withdrawals so far.
    pub(super) fn tracked_baseline(
        &self,
        id: CertificateId,
        loaded_baseline: LoadedBaseline,
        current: Option<&Certificate>,
    ) -> Baseline {
        let is_stored = loaded_baseline.is_stored();
        let mut baseline = loaded_baseline.baseline;
        let revocations = &self.services.certificates.revocations;
        match current {
            Some(current) if is_stored => self.track_changes(&mut baseline, current),
            Some(current) => self.assume_changes(&mut baseline, current),
            None if revocations.read(|list| list.contains(&id)) => baseline.track_deletion(),
            // It has expired, or its registration has failed.
            None => {},
        }
        baseline
    }

    pub(super) fn list_refused(&self, cursor: &str) -> Report {
        let revocations = &self.services.certificates.revocations;
        let page = revocations.read(|list| list.page(cursor.parse().ok(), REFUSED_PAGE));
        Report {
            refused: page.iter().map(ToString::to_string).collect(),
            ..Report::default()
        }
    }

    /// Runs before the writes of a batch. A record changes before its baseline, and in between that looks like a withdrawal.
    pub(super) async fn read_siblings(&self, items: &[Item]) -> Result<Siblings, ServiceError> {
        let mut ids_by_thing: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for item in items {
            if let Action::Certificate(copy) = &item.action {
                for thing in &copy.things {
                    ids_by_thing
                        .entry(thing.clone())
                        .or_default()
                        .push(item.key.name.clone());
                }
            }
        }

        let reads = stream::iter(ids_by_thing).map(|(thing, ids)| async move {
            let siblings = Box::pin(self.siblings_of(&thing, &ids)).await;
            match siblings {
                Ok(siblings) => Ok((thing, Ok(siblings))),
                Err(ItemError::Failed(failure)) => Ok((thing, Err(failure))),
                Err(ItemError::Retry(error)) => Err(error),
            }
        });
        reads.buffered(CONCURRENCY).try_collect().await
    }

    /// `imported_ids` has the IDs of the thing's certificates in this batch.
    async fn siblings_of(&self, thing: &str, imported_ids: &[String]) -> ItemResult<Vec<Sibling>> {
        let device = DeviceId::parse(thing).map_err(invalid)?;
        let mut ids = Box::pin(self.services.fleet.certificate_history(&device)).await?;
        if let [single_id] = imported_ids {
            ids.retain(|id| id.to_string() != *single_id);
        }

        let mut records = BTreeMap::new();
        for id in &ids {
            let key = Key::new(CERTIFICATE, &id.to_string());
            if let Some(record) = self.certificate(&key).await? {
                records.insert(*id, record);
            }
        }

        let mut siblings = Vec::new();
        for id in ids {
            let key = Key::new(CERTIFICATE, &id.to_string());
            let loaded_baseline = self.load_baseline(&key).await?;
            let current = records.get(&id);
            if current.is_some_and(|current| is_renewed(current, &records)) {
                continue;
            }

            let mut baseline = self.tracked_baseline(id, loaded_baseline, current);
            let attached = current.filter(|current| current.is_attached_to(&device));
            if current.is_some() && attached.is_none() {
                baseline.track_lost_thing(thing);
            }
            let active = attached.filter(|current| current.status == Status::Active);
            siblings.push(Sibling {
                id: key.name,
                baseline,
                access: active.map_or_default(local_fields),
            });
        }
        Ok(siblings)
    }
}

/// Whether Umbel has replaced one of its own certificates, which withdraws nothing from the device.
fn is_renewed(old: &Certificate, records: &BTreeMap<CertificateId, Certificate>) -> bool {
    old.origin != CertificateOrigin::Imported
        && old.status == Status::Inactive
        && records.values().any(|new| {
            new.origin != CertificateOrigin::Imported
                && new.status == Status::Active
                && new.made_at > old.made_at
        })
}
