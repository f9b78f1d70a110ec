//! Copies policies. In a large account, a policy of few certificates is stored inline, so that the catalog stays small.

use std::collections::BTreeSet;

use serde_json::json;
use umbel_core::{
    import::{Action, Failure, Fields, Key},
    policy::{self, ImportedPolicy, NO_PERMISSIONS_POLICY},
};

use super::{
    Import, Outcome, POLICY,
    source::{GET_POLICY, Operation, operation, read_each},
    state::Entry,
    string,
};

const LIST: Operation = operation("ListPolicies", "/policies?pageSize=250", "policies");
const TARGETS: Operation = operation(
    "ListTargetsForPolicy",
    "/policy-targets/{}?pageSize=25",
    "targets",
);
/// An account with more policies is large.
const SMALL_ACCOUNT_MAX: usize = 1_000;
/// The certificates that one device may collect through rotation.
const UNSHARED_TARGETS_MAX: usize = 4;
/// Beyond this number, even shared policies are inline, which leaves room for other resources.
const SHARED_MAX: u64 = 5_000;
/// The journal's kind for policies that the catalog had before this run.
const EXISTING: &str = "existing policy";

impl Import {
    /// Counts the policies before anything is written.
    pub(super) async fn choose_policy_storage(&mut self) -> Outcome {
        let mut count = 0;
        let mut cursor = None;
        while count <= SMALL_ACCOUNT_MAX {
            let (page, next) = self.source.page(LIST, &[], cursor.as_deref()).await?;
            count += page.len();
            cursor = next;
            if cursor.is_none() && count <= SMALL_ACCOUNT_MAX {
                return Ok(());
            }
        }

        let key = Key::new("cluster", "release");
        let report = self.submit_one(&key, Ok(Action::CheckRelease)).await?;
        if let Some(failure) = report.failure {
            return self.warning(
                &key,
                &format!("all policies go into the catalog: {}", failure.detail()),
            );
        }
        self.state.position.prefers_inline = true;
        // An inline copy would hide the changes that users have made to the catalog policy.
        for policy in self.local_list("policies").await? {
            self.remember(
                Key::new(EXISTING, string(&policy, "/name")),
                Entry::Imported,
            )?;
        }
        Ok(())
    }

    pub(super) async fn policies(&mut self) -> Outcome {
        let page = self.next_page(LIST).await?;
        let names = page
            .iter()
            .map(|summary| string(summary, "/policyName").to_owned());
        let names: Vec<_> = names.filter(|name| name != NO_PERMISSIONS_POLICY).collect();
        let placements = read_each(&names, |name| self.belongs_in_catalog(name)).await?;

        let mut shared = Vec::new();
        for (name, is_shared) in names.into_iter().zip(placements) {
            // An inline copy works for any policy, so unreadable targets are no problem.
            if is_shared == Ok(true) {
                shared.push(name);
            } else {
                self.remember(policy_key(&name), Entry::InlinePolicy { is_used: false })?;
            }
        }
        self.copy_policies(&shared).await
    }

    async fn belongs_in_catalog(&self, name: &str) -> Outcome<bool> {
        let position = &self.state.position;
        if !position.prefers_inline || self.state.get(EXISTING, &policy_name(name)).is_some() {
            return Ok(true);
        }
        if position
            .counts
            .get(POLICY)
            .is_some_and(|count| *count >= SHARED_MAX)
        {
            return Ok(false);
        }
        let (targets, _) = self.source.page(TARGETS, &[name], None).await?;
        Ok(targets.len() > UNSHARED_TARGETS_MAX)
    }

    pub(super) async fn copy_policies(&mut self, names: &[String]) -> Outcome {
        let mut planned = Vec::new();
        for (name, policy) in names.iter().zip(self.read_policies(names).await?) {
            let key = policy_key(name);
            for warning in policy.iter().flat_map(|policy| &policy.warnings) {
                self.warning(&key, warning)?;
            }
            planned.push((
                key,
                policy.map(|policy| Action::Resource {
                    spec: policy.document,
                    requires: Vec::new(),
                }),
            ));
        }

        for (key, report) in self.submit(planned).await? {
            if matches!(report.failure, Some(Failure::NameTaken(_))) {
                self.warning(&key, "another source has a different policy with this name, so certificates get an inline copy")?;
                self.remember(key, Entry::InlinePolicy { is_used: false })?;
            } else {
                let entry = Entry::Policy(document(&report.fields));
                self.record(key, report, entry)?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_policies(
        &self,
        names: &[String],
    ) -> Outcome<Vec<Result<ImportedPolicy, Failure>>> {
        let documents = read_each(names, |name| self.source.describe(GET_POLICY, name)).await?;
        let policies = documents
            .into_iter()
            .map(|document| policy::import(string(&document?, "")).map_err(Failure::rejected));
        Ok(policies.collect())
    }

    /// Copies the policies of a group or a template to the catalog, unless they are there. Returns their keys.
    pub(super) async fn catalog_policies(
        &mut self,
        names: &[String],
    ) -> Outcome<Result<Vec<Key>, Failure>> {
        let missing = self.not_in_catalog(names);
        self.copy_policies(&missing).await?;

        let keys = names.iter().map(|name| {
            let key = policy_key(name);
            if matches!(self.state.dependency(POLICY, &key.name)?, Entry::Policy(_)) {
                return Ok(key);
            }
            Err(Failure::Skipped(format!(
                "another source has a different {key}: rename one of them, or replace it with --overwrite"
            )))
        });
        Ok(keys.collect())
    }

    /// Selects the inline policies, and those that the source has created during this run.
    pub(super) fn not_in_catalog<'a>(
        &self,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Vec<String> {
        let names: BTreeSet<_> = names.into_iter().collect();
        let names = names.into_iter().filter(|name| {
            matches!(
                self.state.get(POLICY, &policy_name(name)),
                None | Some(Entry::InlinePolicy { .. })
            )
        });
        names.cloned().collect()
    }

    /// Lists the source's names of the policies of a certificate or group.
    pub(super) async fn attached_policies(&self, arn: &str) -> Outcome<Vec<String>> {
        let list = operation("ListAttachedPolicies", "/attached-policies/{}", "policies");
        let attached = self.source.all(list, &[arn]).await?;
        let names = attached
            .iter()
            .map(|policy| string(policy, "/policyName").to_owned());
        Ok(names.filter(|name| name != NO_PERMISSIONS_POLICY).collect())
    }

    pub(super) fn list_unused_policies(&mut self) -> Outcome {
        let unused = self
            .state
            .all(POLICY)
            .filter(|(_, entry)| matches!(entry, Entry::InlinePolicy { is_used: false }));
        let keys: Vec<_> = unused.map(|(name, _)| Key::new(POLICY, name)).collect();
        keys.iter().try_for_each(|key| {
            self.warning(key, "it is not copied, because no certificate has it")
        })
    }
}

fn document(fields: &Fields) -> String {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, text)| format!("{}:{text}", json!(name)))
        .collect();
    format!("{{{}}}", fields.join(","))
}

/// In Umbel, the policies `device` and `app` apply to all clients without a policy of their own.
pub(super) fn policy_name(name: &str) -> String {
    if ["device", "app"].contains(&name) {
        format!("aws:{name}")
    } else {
        name.to_owned()
    }
}

pub(super) fn policy_key(name: &str) -> Key {
    Key::new(POLICY, &policy_name(name))
}
