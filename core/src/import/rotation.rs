//! Carries the policy changes that users made in Umbel over to a certificate that the source has rotated.

use serde::{Deserialize, Serialize};

use super::{Baseline, Fields, POLICY, Report, THING, names_in};
use crate::time::Timestamp;

/// A policy of one certificate that a user has detached or edited in Umbel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyEdit {
    pub certificate: String,
    pub policy: String,
    /// `None` for a detached policy.
    pub document: Option<String>,
    /// The last things of the certificate. In a [`super::CertificateCopy`], those that both certificates share.
    pub things: Vec<String>,
    pub at: Timestamp,
}

impl Baseline {
    /// Records the edits of a certificate before a merge. They outlast its attachments, which a rotation removes.
    pub fn track_edits(&mut self, certificate_id: &str, local: &Fields, at: Timestamp) {
        let things: Vec<String> = names_in(local, THING)
            .map(|(name, _)| name.to_owned())
            .collect();
        let fields: Vec<String> = self.hashes.keys().chain(local.keys()).cloned().collect();
        for field in fields {
            let Some((POLICY, policy)) = field.split_once(' ') else {
                continue;
            };
            let document = local.get(&field).cloned();
            let previous = self.edits.remove(policy);
            if self.matches(local, &field) || document.as_deref() == Some("") {
                continue;
            }

            let previous = previous.filter(|edit| edit.document == document);
            let mut edit = previous.unwrap_or_else(|| PolicyEdit {
                certificate: certificate_id.to_owned(),
                policy: policy.to_owned(),
                document,
                things: Vec::new(),
                at,
            });
            if !things.is_empty() {
                edit.things.clone_from(&things);
            }
            self.edits.insert(policy.to_owned(), edit);
        }
    }

    pub fn has_edit(&self, policy: &str) -> bool {
        self.edits.contains_key(policy)
    }

    pub fn into_edits(self) -> Vec<PolicyEdit> {
        self.edits.into_values().collect()
    }

    /// Applies the edits of predecessors to the attachments that a merge has added to `local`.
    pub fn inherit_edits(
        &mut self,
        edits: &[PolicyEdit],
        deny_policies: &[String],
        local: &Fields,
        report: &mut Report,
    ) {
        let is_new = |field: &str| !local.contains_key(field);
        for edit in edits {
            let field = format!("{POLICY} {}", edit.policy);
            let merged_document = report.fields.get(&field);
            if merged_document.is_none() || merged_document == edit.document.as_ref() {
                continue;
            }
            let is_new_grant = is_new(&field) && !deny_policies.contains(&edit.policy);

            match (edit.things.first(), &edit.document) {
                (Some(thing), Some(document))
                    if is_new(&field) || is_new(&format!("{THING} {thing}")) =>
                {
                    report.warnings.push(format!(
                        "it gets the {field} as edited in Umbel for {thing}"
                    ));
                    report.fields.insert(field, document.clone());
                },
                (Some(thing), None) if is_new_grant => {
                    report.warnings.push(format!(
                        "it does not get the {field}, which was detached in Umbel for {thing}"
                    ));
                    report.fields.remove(&field);
                },
                (None, _) if is_new_grant => {
                    report.problems.push(format!(
                        "it does not get the {field}, which was detached or edited in Umbel for the certificate {}: if it replaces that certificate, detach the policy in the source; if not, add `--ignore rotation[/ID]`",
                        edit.certificate
                    ));
                    report.fields.remove(&field);
                    // The next import decides again.
                    self.hashes.remove(&field);
                },
                _ => continue,
            }
            if !edit.things.is_empty() && !self.has_edit(&edit.policy) {
                self.withdrawals
                    .inherited_policies
                    .insert(edit.policy.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(names: &[&str]) -> Fields {
        names
            .iter()
            .map(|name| ((*name).to_owned(), String::new()))
            .collect()
    }

    #[test]
    fn a_detachment_outlasts_the_attachments_until_the_policy_returns() {
        let at = Timestamp::default();
        let mut baseline = Baseline::default();
        baseline.set_all(&fields(&["thing a", "policy wide", "policy kept"]));
        let local = fields(&["thing a", "policy kept"]);
        baseline.track_edits("old", &local, at);
        let merged = baseline.merge(&local, &Fields::new());
        baseline.track_edits("old", &merged.fields, at);

        let edits = baseline.clone().into_edits();
        assert_eq!(edits.len(), 1);
        assert_eq!(edits[0].policy, "wide");
        assert_eq!(edits[0].things, ["a"]);

        baseline.track_edits("old", &fields(&["policy wide"]), at);
        assert!(baseline.into_edits().is_empty());
    }
}
