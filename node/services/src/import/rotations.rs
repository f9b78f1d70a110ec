//! Compares a certificate with the other imported certificates of its things.

use umbel_core::{
    catalog::Kind,
    certificates::Certificate,
    ids::Name,
    import::{AccessGain, Baseline, CERTIFICATE, CertificateCopy, Failure, Fields, Key, Report},
    policy::Policy,
};

use super::{
    certificates::{SIBLINGS_MAX, local_fields},
    run::{Importer, ItemError, ItemResult},
};

/// The kind of a baseline whose fields are certificate IDs. It outlasts deletions and detachments.
const THING_CERTIFICATES: &str = "certificates of";

impl Importer<'_> {
    pub(super) fn track_changes(&self, baseline: &mut Baseline, current: &Certificate) {
        let local = local_fields(current);
        baseline.track_edits(&current.id.to_string(), &local, current.changed_at);
        baseline.track_withdrawals(&local, |name, inline| self.may_deny(name, inline));
    }

    fn may_deny(&self, name: &str, inline: &str) -> bool {
        let policy = if inline.is_empty() {
            self.services.catalog.read(|catalog| {
                let resource = catalog.get(Kind::Policy, &Name::parse(name).ok()?)?;
                Policy::parse(&Kind::Policy.redact(&resource.spec)).ok()
            })
        } else {
            Policy::parse(inline).ok()
        };
        policy.is_none_or(|policy| policy.denials().is_some())
    }

    /// Withholds new access that would undo a withdrawal, unless the operator accepts it.
    pub(super) async fn check_rotation(
        &self,
        id: &str,
        source: &CertificateCopy,
        local: Option<&Fields>,
        baseline: &mut Baseline,
        report: &mut Report,
    ) -> ItemResult<()> {
        let mut pending = AccessGain::between(local, &report.fields, &source.deny_policies);
        for thing in &source.things {
            for sibling in self.register_sibling(thing, id).await? {
                let Some(gain) = &pending else { break };
                if sibling == id || baseline.has_waived(&sibling) {
                    continue;
                }
                let earlier = Box::pin(self.tracked_baseline(&sibling)).await?;
                let Some(change) = earlier.undone_withdrawal(thing, &report.fields, gain) else {
                    continue;
                };

                let cause = format!("the certificate {sibling} of {thing} {change} in Umbel");
                if source.accepts_rotation {
                    baseline.waive(&sibling);
                    report
                        .warnings
                        .push(format!("it gets access, although {cause}"));
                } else {
                    let effect = gain.withhold(baseline, &mut report.fields);
                    report.problems.push(format!(
                        "{effect}, because {cause}: withdraw the access in the source too, or accept it with `--ignore rotation/{id}`"
                    ));
                    report.has_changed = local != Some(&report.fields);
                    pending = None;
                }
            }
        }
        Ok(())
    }

    async fn tracked_baseline(&self, id: &str) -> ItemResult<Baseline> {
        let key = Key::new(CERTIFICATE, id);
        let mut loaded = self.load(&key).await?;
        if loaded.is_stored() {
            match self.certificate(&key).await? {
                Some(current) => self.track_changes(&mut loaded.baseline, &current),
                None => loaded.baseline.track_deletion(),
            }
        }
        Ok(loaded.baseline)
    }

    /// Adds a certificate to the record of a thing, and returns the IDs that the record had before.
    async fn register_sibling(&self, thing: &str, id: &str) -> ItemResult<Vec<String>> {
        let key = Key::new(THING_CERTIFICATES, thing);
        let mut loaded = self.load(&key).await?;
        loop {
            let known = loaded.baseline.field_names();
            if known.iter().any(|other| other == id) {
                return Ok(known);
            }
            if known.len() >= SIBLINGS_MAX {
                let reason = format!(
                    "its thing {thing} already has {SIBLINGS_MAX} imported certificates: attach it to another thing"
                );
                return Err(ItemError::Failed(Failure::Skipped(reason)));
            }

            loaded
                .baseline
                .set_all(&Fields::from([(id.to_owned(), String::new())]));
            let Err(error) = self.save(loaded).await else {
                return Ok(known);
            };
            // The certificates of one batch race for this record.
            loaded = self.load(&key).await?;
            if loaded.baseline.field_names() == known {
                return Err(error);
            }
        }
    }
}
