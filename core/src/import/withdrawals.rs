//! Keeps a rotation in the source from restoring access that a user has withdrawn in Umbel.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Baseline, Fields, POLICY, STATUS, SourceId, THING, names_in};
use crate::certificates::Status;

/// The [link](Baseline::links) to every certificate without a thing. No policy has this name.
pub const UNATTACHED_LINK: &str = "*";

/// The withdrawals of one certificate. They outlast its attachments, which a rotation removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Withdrawals {
    is_disabled: bool,
    /// Field names of detached things.
    #[serde(rename = "things")]
    detached_things: BTreeSet<String>,
    /// Policies with a `Deny` that a user has attached.
    denials: BTreeSet<String>,
    /// Policies of the source that a user has detached or edited.
    #[serde(rename = "narrowed")]
    narrowed_policies: BTreeSet<String>,
    /// The certificate changed before it had a baseline, so `narrowed` and `things` may be incomplete.
    is_unrecorded: bool,
    /// The policies that it has had since a user detached or edited one.
    #[serde(rename = "kept")]
    retained_policies: BTreeSet<String>,
    /// Its field names at the first withdrawal.
    #[serde(rename = "former")]
    former_fields: BTreeSet<String>,
    /// The source that has deleted it.
    retired_by: Option<SourceId>,
    /// Policies whose edit comes from a predecessor.
    #[serde(rename = "inherited")]
    pub(super) inherited_policies: BTreeSet<String>,
    /// The certificate whose withdrawal keeps access from this one.
    blocker: Option<String>,
    /// Descriptions of the withdrawals that an operator has waived for this certificate.
    waived: BTreeSet<String>,
}

impl Withdrawals {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn is_active(fields: &Fields) -> bool {
    fields.get(STATUS) == Some(&Status::Active.to_string())
}

fn status_field(status: Status) -> Fields {
    Fields::from([(STATUS.to_owned(), status.to_string())])
}

/// A certificate that is or was attached to a thing.
#[derive(Debug)]
pub struct Sibling {
    pub id: String,
    pub baseline: Baseline,
    /// Its fields. Empty unless it can authenticate the thing.
    pub access: Fields,
}

/// The access that a merge adds to a certificate.
#[derive(Debug)]
pub struct AccessGain {
    was_active: bool,
    /// The things, and the policies with an `Allow`, after the merge.
    grants: Fields,
    /// Field names of the `grants` that were not in effect before.
    added: Vec<String>,
}

impl AccessGain {
    pub fn between(
        local: Option<&Fields>,
        merged: &Fields,
        deny_policies: &[String],
    ) -> Option<Self> {
        let mut grants = merged.clone();
        grants.retain(|field, _| {
            field.split_once(' ').is_some_and(|(prefix, name)| {
                prefix == THING || !deny_policies.iter().any(|deny| deny == name)
            })
        });

        let active_fields = local.filter(|fields| is_active(fields));
        let mut added: Vec<String> = grants.keys().cloned().collect();
        added.retain(|field| active_fields.is_none_or(|fields| !fields.contains_key(field)));
        (is_active(merged) && !added.is_empty()).then_some(Self {
            was_active: active_fields.is_some(),
            grants,
            added,
        })
    }

    /// Whether the certificate was inactive or had no policy, as a replacement has before a rotation.
    pub fn is_first_access(&self, local: Option<&Fields>) -> bool {
        !self.was_active || local.is_none_or(|fields| names_in(fields, POLICY).next().is_none())
    }

    /// Returns the policies that the certificate itself gains.
    pub fn own_policies(&self) -> Fields {
        let mut policies = self.grants.clone();
        policies.retain(|field, _| field.starts_with(POLICY) && self.added.contains(field));
        policies
    }

    /// Returns the policies that a thing gains, without those that it has through another certificate.
    pub fn policies_of(&self, thing: &str, siblings: &[Sibling]) -> Fields {
        let is_new_thing = self.added.contains(&format!("{THING} {thing}"));
        let mut policies = self.grants.clone();
        policies.retain(|field, document| {
            let sibling_has_policy = siblings
                .iter()
                .any(|sibling| sibling.access.get(field) == Some(&*document));
            field.starts_with(POLICY)
                && !sibling_has_policy
                && (is_new_thing || self.added.contains(field))
        });
        policies
    }

    /// Reverts the gain in the baseline too, so that the next import decides again. Returns the effect.
    pub fn withhold(&self, baseline: &mut Baseline, merged: &mut Fields) -> String {
        if !self.was_active {
            merged.extend(status_field(Status::Inactive));
            baseline.set(merged, STATUS);
            return "it stays inactive".to_owned();
        }
        for field in &self.added {
            merged.remove(field);
            baseline.set(merged, field);
        }
        format!("it does not get the {}", self.added.join(", "))
    }
}

impl Baseline {
    /// Runs after [`Self::track_edits`]. `has_deny` gets the name and the inline document of a policy.
    pub fn track_withdrawals(&mut self, local: &Fields, has_deny: impl Fn(&str, &str) -> bool) {
        let has_local_status = !self.matches(local, STATUS);
        let withdrawals = &mut self.withdrawals;
        withdrawals.is_disabled =
            !is_active(local) && (withdrawals.is_disabled || has_local_status);

        let things = self.hashes.keys().filter(|field| field.starts_with(THING));
        withdrawals
            .detached_things
            .extend(things.filter(|field| !local.contains_key(*field)).cloned());

        let is_imported = |name: &str| self.hashes.contains_key(&format!("{POLICY} {name}"));
        // An inactive certificate gets the source's attachments unchecked, so they end no withdrawal.
        if is_active(local) {
            withdrawals
                .detached_things
                .retain(|field| !local.contains_key(field));
            withdrawals
                .denials
                .retain(|name| local.contains_key(&format!("{POLICY} {name}")));
        }
        for (name, document) in names_in(local, POLICY) {
            if !is_imported(name) && has_deny(name, document) {
                withdrawals.denials.insert(name.to_owned());
            }
        }

        let is_first_narrowing = self.hashes.is_empty()
            || (withdrawals.narrowed_policies.is_empty() && !withdrawals.is_unrecorded);
        withdrawals
            .narrowed_policies
            .extend(self.edits.keys().filter(|name| is_imported(name)).cloned());
        withdrawals
            .narrowed_policies
            .retain(|name| self.edits.contains_key(name));
        withdrawals
            .inherited_policies
            .retain(|name| self.edits.contains_key(name));
        if withdrawals.narrowed_policies.is_empty() && !withdrawals.is_unrecorded {
            withdrawals.retained_policies.clear();
        } else if is_first_narrowing || is_active(local) {
            withdrawals
                .retained_policies
                .extend(names_in(local, POLICY).map(|(name, _)| name.to_owned()));
        }
        self.track_former_fields(local);
    }

    /// A deletion withdraws nothing if the source had already deactivated the certificate.
    pub fn track_deletion(&mut self) {
        let was_active = self.matches(&status_field(Status::Active), STATUS);
        self.withdrawals.is_disabled |= was_active || self.hashes.is_empty();
        self.track_former_fields(&Fields::new());
    }

    fn track_former_fields(&mut self, local: &Fields) {
        if !self.has_withdrawal() {
            self.withdrawals.former_fields.clear();
        } else if self.withdrawals.former_fields.is_empty() {
            self.withdrawals.former_fields =
                self.hashes.keys().chain(local.keys()).cloned().collect();
        }
    }

    /// Counts each policy that the certificate lacks as detached. Runs before [`Self::track_withdrawals`].
    pub fn assume_unrecorded_changes(&mut self) {
        self.withdrawals.is_unrecorded = true;
    }

    /// Counts a lost thing as detached by a user, unless the baseline covers all changes.
    pub fn track_lost_thing(&mut self, thing: &str) {
        if self.hashes.is_empty() || self.withdrawals.is_unrecorded {
            self.withdrawals
                .detached_things
                .insert(format!("{THING} {thing}"));
        }
    }

    pub fn track_retirement(&mut self, source: &SourceId) {
        self.withdrawals.retired_by = Some(source.clone());
    }

    pub fn has_withdrawal(&self) -> bool {
        let withdrawals = &self.withdrawals;
        let sets = [
            &withdrawals.detached_things,
            &withdrawals.denials,
            &withdrawals.narrowed_policies,
        ];
        withdrawals.is_disabled
            || withdrawals.is_unrecorded
            || sets.iter().any(|set| !set.is_empty())
    }

    /// Identifies the new certificates of a source that may undo a withdrawal without sharing a thing.
    /// A link is [`UNATTACHED_LINK`], or the name of a policy that both certificates have.
    pub fn links(&self, source: &SourceId) -> Vec<String> {
        let withdrawals = &self.withdrawals;
        let is_related = if self.has_source() {
            self.is_from(source)
        } else {
            withdrawals
                .retired_by
                .as_ref()
                .is_none_or(|other| other.is_same(source))
        };
        if !is_related || !self.has_withdrawal() {
            return Vec::new();
        }

        let mut links = vec![UNATTACHED_LINK.to_owned()];
        let had_thing = withdrawals
            .former_fields
            .iter()
            .any(|field| field.starts_with(THING));
        if !had_thing && (withdrawals.is_disabled || !withdrawals.denials.is_empty()) {
            let policies = withdrawals
                .former_fields
                .iter()
                .filter_map(|field| field.split_once(' '));
            links.extend(policies.map(|(_, name)| name.to_owned()));
        }
        links
    }

    /// Describes a withdrawal of this certificate that `successor` would undo. The successor can be this certificate.
    pub fn undone_withdrawal(
        &self,
        successor: &Fields,
        gained_policies: &Fields,
    ) -> Option<String> {
        let withdrawals = &self.withdrawals;
        if withdrawals.is_disabled {
            return Some("was deactivated, revoked or deleted".to_owned());
        }
        if let Some(thing) = withdrawals
            .detached_things
            .iter()
            .find(|field| successor.contains_key(*field))
        {
            return Some(format!("was detached from the {thing}"));
        }

        let mut denials: Vec<&str> = withdrawals.denials.iter().map(String::as_str).collect();
        denials.retain(|name| !successor.contains_key(&format!("{POLICY} {name}")));
        if !denials.is_empty() {
            return Some(format!("got a Deny ({})", denials.join(", ")));
        }

        if withdrawals.narrowed_policies.is_empty() && !withdrawals.is_unrecorded {
            return None;
        }
        // An unknown policy may be the edited one under a new name.
        let (name, _) = names_in(gained_policies, POLICY).find(|(name, document)| {
            match self.edits.get(*name) {
                Some(edit) => edit.document.as_deref() != Some(*document),
                None => !withdrawals.retained_policies.contains(*name),
            }
        })?;
        Some(format!("lacks the source's policy {name}, and was changed"))
    }

    /// A `Deny` that a user has attached remains a change in Umbel, so the source cannot detach it later.
    pub fn keep_denials(&mut self, deny_policies: &[String]) {
        for name in deny_policies {
            if self.withdrawals.denials.contains(name) {
                self.hashes.remove(&format!("{POLICY} {name}"));
            }
        }
    }

    /// Extends [`Self::keep_denials`] to a successor that gets the same `Deny` from the source.
    pub fn inherit_denials(&mut self, predecessor: &Self, deny_policies: &[String]) {
        for name in deny_policies {
            if predecessor.withdrawals.denials.contains(name) {
                self.withdrawals.denials.insert(name.clone());
            }
        }
        self.keep_denials(deny_policies);
    }

    /// Restores, after [`Self::overwrite`], the withdrawals that users have made on other certificates.
    pub fn keep_inherited(&mut self, before: &Self) {
        let withdrawals = &mut self.withdrawals;
        withdrawals.blocker.clone_from(&before.withdrawals.blocker);
        withdrawals.waived.clone_from(&before.withdrawals.waived);
        for (name, edit) in &before.edits {
            if !before.withdrawals.inherited_policies.contains(name) {
                continue;
            }
            let field = format!("{POLICY} {name}");
            if let Some(hash) = before.hashes.get(&field) {
                self.hashes.insert(field, *hash);
            }
            self.edits.insert(name.clone(), edit.clone());
            withdrawals.inherited_policies.insert(name.clone());
        }
    }

    pub fn blocker(&self) -> Option<&str> {
        self.withdrawals.blocker.as_deref()
    }

    pub fn set_blocker(&mut self, certificate_id: Option<String>) {
        self.withdrawals.blocker = certificate_id;
    }

    pub fn ignore_withdrawals_of(&mut self, withdrawal: String) {
        self.withdrawals.waived.insert(withdrawal);
    }

    pub fn has_waived(&self, withdrawal: &str) -> bool {
        self.withdrawals.waived.contains(withdrawal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    fn fields(status: Status, names: &str) -> Fields {
        let mut fields = status_field(status);
        fields.extend(
            names
                .split(',')
                .map(|name| (name.to_owned(), String::new())),
        );
        fields
    }

    fn active(names: &str) -> Fields {
        fields(Status::Active, names)
    }

    fn tracked(imported: &Fields, local: &Fields) -> Baseline {
        let mut baseline = Baseline::default();
        baseline.set_all(imported);
        baseline.track_edits("old", local, Timestamp::default());
        baseline.track_withdrawals(local, |name, _| name == "deny");
        baseline
    }

    #[test]
    fn a_successor_undoes_each_withdrawal_but_no_grant() {
        let source = active("thing a,policy p");
        for (status, names, expected) in [
            (Status::Active, "thing a,policy p,policy allow", false),
            (Status::Active, "thing a,policy p,policy deny", true),
            (Status::Active, "policy p", true),
            (Status::Active, "thing a", true),
            (Status::Inactive, "thing a,policy p", true),
            (Status::Revoked, "thing a,policy p", true),
        ] {
            let mut baseline = tracked(&source, &fields(status, names));
            let undone = baseline.undone_withdrawal(&source, &source);
            assert_eq!(undone.is_some(), expected, "{status} {names}");

            baseline.track_deletion();
            assert!(baseline.undone_withdrawal(&source, &source).is_some());
        }
    }

    #[test]
    fn a_withdrawal_outlasts_new_attachments_of_an_inactive_certificate() {
        let names = "thing a,policy renamed";
        for remaining in ["thing a", "policy p"] {
            let mut local = active(remaining);
            let mut baseline = tracked(&active("thing a,policy p"), &local);
            for source in [
                status_field(Status::Inactive),
                fields(Status::Inactive, names),
            ] {
                local = baseline.merge(&local, &source).fields;
                baseline.track_withdrawals(&local, |_, _| false);
            }
            let undone = baseline.undone_withdrawal(&active(names), &active(names));
            assert!(undone.is_some(), "{remaining}");
        }
    }

    #[test]
    fn an_added_inline_policy_is_no_withdrawal() {
        let mut local = active("thing a");
        local.insert("policy own".to_owned(), "{}".to_owned());
        assert!(!tracked(&active("thing a"), &local).has_withdrawal());
    }

    #[test]
    fn an_active_certificate_keeps_its_access_and_gains_only_a_deny() {
        let mut local = active("thing a,policy p");
        let source = active("thing a,thing b,policy p,policy q,policy deny");
        let mut baseline = tracked(&local, &local);
        for _ in 0..2 {
            let mut merged = baseline.merge(&local, &source).fields;
            let gain = AccessGain::between(Some(&local), &merged, &["deny".to_owned()]).unwrap();
            assert!(gain.policies_of("a", &[]).keys().eq(["policy q"]));
            assert!(
                gain.policies_of("b", &[])
                    .keys()
                    .eq(["policy p", "policy q"])
            );

            gain.withhold(&mut baseline, &mut merged);
            assert_eq!(merged, active("thing a,policy p,policy deny"));
            local = merged;
        }
    }

    #[test]
    fn only_a_certificate_without_a_thing_links_by_policy_and_only_within_its_source() {
        let source = SourceId::default();
        let other = SourceId {
            region: "west".to_owned(),
            ..SourceId::default()
        };
        for (names, links) in [("policy p", "* p"), ("thing a,policy p", "*")] {
            assert!(
                tracked(&active(names), &active(names))
                    .links(&source)
                    .is_empty()
            );

            let mut baseline = tracked(&active(names), &fields(Status::Revoked, names));
            baseline.track_retirement(&source);
            assert_eq!(baseline.links(&source).join(" "), links);
            assert!(baseline.links(&other).is_empty());
        }
    }

    #[test]
    fn the_source_cannot_detach_a_deny_that_a_user_attached_first() {
        let plain = active("policy p");
        let denied = active("policy p,policy deny");
        let mut baseline = tracked(&plain, &denied);
        baseline.merge(&denied, &denied);
        baseline.keep_denials(&["deny".to_owned()]);
        assert_eq!(baseline.merge(&denied, &plain).fields, denied);

        let mut successor = tracked(&denied, &denied);
        successor.inherit_denials(&baseline, &["deny".to_owned()]);
        assert_eq!(successor.merge(&denied, &plain).fields, denied);
    }
}
