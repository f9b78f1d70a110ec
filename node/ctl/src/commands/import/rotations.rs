//! Finds the certificates that a new one may replace. AWS does not record rotations, so only a shared thing identifies one.

use std::collections::BTreeMap;

use umbel_core::{
    certificates::Certificate,
    import::{Action, CERTIFICATE, Key, PolicyEdit, UNATTACHED_LINK},
};

use super::{Import, Outcome, at, state::Entry, str_at};

/// The journal's kind for the latest edit of a policy. The name is `POLICY THING`.
const EDIT: &str = "policy edit";
const NO_THING: &str = "";
const ANY_THING: &str = "*";
/// The journal's kind for the first withdrawal with a link.
const LINK: &str = "withdrawal link";

impl Import {
    /// Runs before any certificate is copied, so that the order of the source's list does not matter.
    pub(super) async fn collect_withdrawals(&mut self) -> Outcome {
        let cursor = self.state.position.cursor.clone();
        let (page, next) = self.local_page("certificates", cursor).await?;
        self.state.position.cursor = next;
        let ids: Vec<_> = page
            .iter()
            .filter(|item| at(item, "/origin") == Certificate::IMPORTED)
            .map(|item| str_at(item, "/id").to_owned())
            .collect();
        Box::pin(self.remember_withdrawals(&ids)).await
    }

    /// Only the revocation list has the certificates that users have deleted.
    pub(super) async fn collect_deleted_certificates(&mut self) -> Outcome {
        let cursor = self.state.position.cursor.as_deref().unwrap_or_default();
        let key = Key::new(CERTIFICATE, cursor);
        let report = self.submit_one(&key, Ok(Action::ListRefused)).await?;
        self.state.position.cursor = report.refused.last().cloned();
        Box::pin(self.remember_withdrawals(&report.refused)).await
    }

    async fn remember_withdrawals(&mut self, ids: &[String]) -> Outcome {
        let planned = ids
            .iter()
            .map(|id| (Key::new(CERTIFICATE, id), Ok(Action::ListEdits)));
        for (key, report) in self.submit(planned.collect()).await? {
            self.add_findings(&key, &report)?;
            for link in &report.links {
                if self.state.get(LINK, link).is_none() {
                    self.remember(Key::new(LINK, link), Entry::Withdrawal(key.name.clone()))?;
                }
            }

            for mut edit in report.edits {
                let things = std::mem::take(&mut edit.things);
                self.remember_edit(ANY_THING, &edit)?;
                if things.is_empty() {
                    self.remember_edit(NO_THING, &edit)?;
                }
                for thing in things {
                    edit.things = vec![thing.clone()];
                    self.remember_edit(&thing, &edit)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the edit of a policy that may concern a certificate with these things.
    pub(super) fn inherited_edit(
        &self,
        certificate_id: &str,
        things: &[String],
        policy: &str,
    ) -> Option<PolicyEdit> {
        let thing_edits = things
            .iter()
            .filter_map(|thing| self.policy_edit(policy, thing));
        if let Some(edit) = thing_edits.max_by_key(|edit| edit.at) {
            return Some(edit.clone());
        }
        if self.accepts_rotation(certificate_id) {
            return None;
        }

        // Certificates of different things belong to different devices.
        let thing = if things.is_empty() {
            ANY_THING
        } else {
            NO_THING
        };
        self.policy_edit(policy, thing).cloned()
    }

    /// Returns a certificate with a withdrawal that a new one may replace, although they share no thing.
    pub(super) fn linked_certificate(
        &self,
        things: &[String],
        policies: &BTreeMap<String, String>,
    ) -> Option<String> {
        let entry = if things.is_empty() {
            self.state.get(LINK, UNATTACHED_LINK)
        } else {
            policies.keys().find_map(|name| self.state.get(LINK, name))
        };
        let Entry::Withdrawal(id) = entry? else {
            return None;
        };
        Some(id.clone())
    }

    pub(super) fn accepts_rotation(&self, certificate_id: &str) -> bool {
        Key::new("rotation", certificate_id).is_selected_by(&self.options.ignore)
    }

    fn policy_edit(&self, policy: &str, thing: &str) -> Option<&PolicyEdit> {
        let Entry::PolicyEdit(edit) = self.state.get(EDIT, &format!("{policy} {thing}"))? else {
            return None;
        };
        Some(edit.as_ref())
    }

    fn remember_edit(&mut self, thing: &str, edit: &PolicyEdit) -> Outcome {
        if self
            .policy_edit(&edit.policy, thing)
            .is_some_and(|existing| existing.at > edit.at)
        {
            return Ok(());
        }
        let key = Key::new(EDIT, &format!("{} {thing}", edit.policy));
        self.remember(key, Entry::PolicyEdit(Box::new(edit.clone())))
    }
}
