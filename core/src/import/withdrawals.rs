//! Keeps a rotation in the source from restoring access that a user has withdrawn in Umbel.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Baseline, Fields, POLICY, STATUS, THING, names_in};
use crate::certificates::Status;

/// The withdrawals of one certificate. They outlast its attachments, which a rotation removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Withdrawals {
    is_disabled: bool,
    /// Field names of detached things.
    things: BTreeSet<String>,
    /// Policies with a `Deny` that a user has attached.
    denials: BTreeSet<String>,
    /// The policies that remained after a user detached or edited one.
    kept: BTreeSet<String>,
    /// Other certificates whose withdrawals an operator has waived for this one.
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

/// The access that a merge adds to a certificate.
#[derive(Debug)]
pub struct AccessGain {
    was_active: bool,
    /// Field names of things, and of policies with an `Allow`.
    attachments: Vec<String>,
}

impl AccessGain {
    pub fn between(
        local: Option<&Fields>,
        merged: &Fields,
        deny_policies: &[String],
    ) -> Option<Self> {
        let active = local.filter(|fields| is_active(fields));
        let mut attachments: Vec<String> = merged.keys().cloned().collect();
        attachments.retain(|field| {
            let grants = field.split_once(' ').is_some_and(|(set, name)| {
                set == THING || !deny_policies.iter().any(|deny| deny == name)
            });
            grants && active.is_none_or(|fields| !fields.contains_key(field))
        });
        (is_active(merged) && !attachments.is_empty()).then_some(Self {
            was_active: active.is_some(),
            attachments,
        })
    }

    /// Reverts the gain in the baseline too, so that the next import decides again. Returns the effect.
    pub fn withhold(&self, baseline: &mut Baseline, merged: &mut Fields) -> String {
        if !self.was_active {
            merged.extend(status_field(Status::Inactive));
            baseline.set(merged, STATUS);
            return "it stays inactive".to_owned();
        }
        for field in &self.attachments {
            merged.remove(field);
            baseline.set(merged, field);
        }
        format!("it does not get the {}", self.attachments.join(", "))
    }
}

impl Baseline {
    /// Runs after [`Self::track_edits`]. `denies` gets the name and the inline document of a policy.
    pub fn track_withdrawals(&mut self, local: &Fields, denies: impl Fn(&str, &str) -> bool) {
        let has_own_status = !self.matches(local, STATUS);
        let own = &mut self.withdrawals;
        own.is_disabled = !is_active(local) && (own.is_disabled || has_own_status);

        let things = self.hashes.keys().filter(|field| field.starts_with(THING));
        own.things.extend(things.cloned());
        own.things.retain(|field| !local.contains_key(field));

        if is_active(local) {
            own.denials
                .retain(|name| local.contains_key(&format!("{POLICY} {name}")));
        }
        for (name, document) in names_in(local, POLICY) {
            if !self.hashes.contains_key(&format!("{POLICY} {name}")) && denies(name, document) {
                own.denials.insert(name.to_owned());
            }
        }

        if self.edits.is_empty() {
            own.kept.clear();
        } else if own.kept.is_empty() {
            own.kept
                .extend(names_in(local, POLICY).map(|(name, _)| name.to_owned()));
        }
    }

    /// A deletion withdraws nothing if the source had already deactivated the certificate.
    pub fn track_deletion(&mut self) {
        let was_active = self.matches(&status_field(Status::Active), STATUS);
        self.withdrawals.is_disabled |= was_active || !self.edits.is_empty();
    }

    /// Describes a withdrawal of this certificate that another certificate of `thing` would undo.
    pub fn undone_withdrawal(
        &self,
        thing: &str,
        successor: &Fields,
        gain: &AccessGain,
    ) -> Option<String> {
        let own = &self.withdrawals;
        if own.is_disabled {
            return Some("was deactivated, revoked or deleted".to_owned());
        }
        if own.things.contains(&format!("{THING} {thing}")) {
            return Some("was detached from that thing".to_owned());
        }
        let lacks = |name: &&String| !successor.contains_key(&format!("{POLICY} {name}"));
        if let Some(name) = own.denials.iter().find(lacks) {
            return Some(format!("got the policy {name} with a Deny"));
        }

        // An unknown policy may be the edited one under a new name.
        let edited = self.edits.keys().next()?;
        let has_unknown_policy = gain.attachments.iter().any(|field| {
            matches!(field.split_once(' '), Some((POLICY, name))
                if !own.kept.contains(name) && !self.edits.contains_key(name))
        });
        has_unknown_policy
            .then(|| format!("has other policies, and had {edited} detached or edited"))
    }

    pub fn waive(&mut self, certificate: &str) {
        self.withdrawals.waived.insert(certificate.to_owned());
    }

    pub fn has_waived(&self, certificate: &str) -> bool {
        self.withdrawals.waived.contains(certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(status: Status, names: &str) -> Fields {
        let mut fields = status_field(status);
        fields.extend(
            names
                .split(',')
                .map(|name| (name.to_owned(), String::new())),
        );
        fields
    }

    #[test]
    fn a_successor_undoes_each_withdrawal_but_no_grant() {
        let source = fields(Status::Active, "thing a,policy p");
        let gain = AccessGain::between(None, &source, &[]).unwrap();
        for (status, names, expected) in [
            (Status::Active, "thing a,policy p,policy allow", false),
            (Status::Active, "thing a,policy p,policy deny", true),
            (Status::Active, "policy p", true),
            (Status::Inactive, "thing a,policy p", true),
            (Status::Revoked, "thing a,policy p", true),
        ] {
            let mut baseline = Baseline::default();
            baseline.set_all(&source);
            baseline.track_withdrawals(&fields(status, names), |name, _| name == "deny");
            assert_eq!(
                baseline.undone_withdrawal("a", &source, &gain).is_some(),
                expected,
                "{status} {names}"
            );

            baseline.track_deletion();
            assert!(baseline.undone_withdrawal("a", &source, &gain).is_some());
        }
    }
}
