//! Copies policies. In a large account, a policy of few certificates is stored inline, so that the catalog stays small.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use umbel_core::{
    import::{Action, Failure, Fields, Key},
    policy::{self, ImportedPolicy, NO_PERMISSIONS_POLICY},
};

use super::{
    Import, Outcome, POLICY, at,
    source::{GET_POLICY, Operation, operation, read_each},
    state::Entry,
    str_at,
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
    pub(super) async fn check_release(&mut self) -> Outcome {
        let key = Key::new("cluster", "release");
        let report = self.submit_one(&key, Ok(Action::CheckRelease)).await?;
        let Some(failure) = report.failure else {
            self.state.position.is_upgraded = true;
            return Ok(());
        };

        let detail = format!(
            "{}, so all policies go into the catalog, and imported shadows can fire rules and miss sinks: finish the upgrade first",
            failure.detail()
        );
        for collection in ["rules", "sinks"] {
            if !self.local_list(collection).await?.is_empty() {
                return self.record_problem(&key, &detail);
            }
        }
        self.record_warning(&key, &detail)
    }

    /// Counts the policies before anything is written.
    pub(super) async fn choose_policy_storage(&mut self) -> Outcome {
        let mut policy_count = 0;
        let mut cursor = None;
        while policy_count <= SMALL_ACCOUNT_MAX {
            let (page, next) = self.source.page(LIST, &[], cursor.as_deref()).await?;
            policy_count += page.len();
            cursor = next;
            if cursor.is_none() && policy_count <= SMALL_ACCOUNT_MAX {
                return Ok(());
            }
        }

        if !self.state.position.is_upgraded {
            return Ok(());
        }
        self.state.position.prefers_inline = true;

        // An inline copy would hide the changes that users have made to the catalog policy.
        for policy in self.local_list("policies").await? {
            self.remember(
                Key::new(EXISTING, str_at(&policy, "/name")),
                Entry::Policy(at(&policy, "/spec").to_string()),
            )?;
        }
        Ok(())
    }

    pub(super) async fn import_policies(&mut self) -> Outcome {
        let page = self.next_page(LIST).await?;
        let names = page
            .iter()
            .map(|summary| str_at(summary, "/policyName").to_owned());
        let names: Vec<_> = names.filter(|name| name != NO_PERMISSIONS_POLICY).collect();
        let placements = read_each(&names, |name| self.belongs_in_catalog(name)).await?;

        let mut catalog_policy_names = Vec::new();
        for (name, is_shared) in names.into_iter().zip(placements) {
            // An inline copy works for any new policy, so unreadable targets are no problem.
            let exists = self.state.get(EXISTING, &policy_name(&name)).is_some();
            if is_shared.unwrap_or(exists) {
                catalog_policy_names.push(name);
            } else {
                self.remember(policy_key(&name), Entry::InlinePolicy { is_used: false })?;
            }
        }
        self.copy_policies(&catalog_policy_names).await
    }

    async fn belongs_in_catalog(&self, name: &str) -> Outcome<bool> {
        let position = &self.state.position;
        if !position.prefers_inline {
            return Ok(true);
        }
        if let Some(Entry::Policy(stored_document)) = self.state.get(EXISTING, &policy_name(name)) {
            return Ok(!(self.options.delete
                && Box::pin(self.can_move_inline(name, stored_document)).await?));
        }

        let policy_count = position.counts.get(POLICY).copied().unwrap_or(0);
        if policy_count >= SHARED_MAX {
            return Ok(false);
        }

        // Back ends may attach a rarely used policy later. Such policies get only half of the room.
        let (targets, _) = self.source.page(TARGETS, &[name], None).await?;
        Ok(targets.len() > UNSHARED_TARGETS_MAX
            || targets.len() != 1 && policy_count < SHARED_MAX / 2)
    }

    /// Whether a catalog policy has one target, and equals the source's.
    async fn can_move_inline(&self, name: &str, stored_document: &str) -> Outcome<bool> {
        let (targets, _) = self.source.page(TARGETS, &[name], None).await?;
        if targets.len() != 1 {
            return Ok(false);
        }
        let document = self.source.describe(GET_POLICY, name).await?;
        let parse = |text: &str| serde_json::from_str::<Value>(text).ok();
        Ok(
            policy::import(str_at(&document, ""), self.run.source.arn_scope())
                .is_ok_and(|policy| parse(&policy.document) == parse(stored_document)),
        )
    }

    /// Frees a catalog that an earlier import has filled with a policy per device.
    pub(super) async fn delete_inlined_policies(&mut self) -> Outcome {
        if !self.options.delete {
            return Ok(());
        }

        let planned: Vec<_> = self
            .state
            .all(EXISTING)
            .filter(|(name, _)| {
                matches!(
                    self.state.get(POLICY, name),
                    Some(Entry::InlinePolicy { is_used: true })
                )
            })
            .map(|(name, _)| (Key::new(POLICY, name), Ok(Action::DeleteInlined)))
            .collect();
        for (key, report) in self.submit(planned).await? {
            self.add_findings(&key, &report)?;
        }
        Ok(())
    }

    pub(super) async fn copy_policies(&mut self, names: &[String]) -> Outcome {
        let mut planned = Vec::new();
        for (name, policy) in names.iter().zip(self.read_policies(names).await?) {
            let key = policy_key(name);
            for warning in policy.iter().flat_map(|policy| &policy.warnings) {
                self.record_warning(&key, warning)?;
            }
            if let Ok(policy) = &policy {
                for problem in &policy.problems {
                    self.record_problem(&key, problem)?;
                }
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
                self.record_warning(&key, "another source has a different policy with this name, so certificates get an inline copy")?;
                self.remember(key, Entry::InlinePolicy { is_used: false })?;
            } else {
                let entry = Entry::Policy(fields_to_json(&report.fields));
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
        let policies = documents.into_iter().map(|document| {
            policy::import(str_at(&document?, ""), self.run.source.arn_scope())
                .map_err(Failure::rejected)
        });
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
        let attached = self.source.list_all(list, &[arn]).await?;
        let names = attached
            .iter()
            .map(|policy| str_at(policy, "/policyName").to_owned());
        Ok(names.filter(|name| name != NO_PERMISSIONS_POLICY).collect())
    }

    pub(super) fn list_unused_policies(&mut self) -> Outcome {
        let has_inline = self
            .state
            .all(POLICY)
            .any(|(_, entry)| matches!(entry, Entry::InlinePolicy { .. }));
        if self.state.position.prefers_inline && has_inline {
            self.record_problem(&Key::new("cluster", "inline-policies"),
"GetPolicy, AttachPolicy, CreatePolicyVersion, DeletePolicy and template parameters do not find inline policies: check your back ends, set `policy.inline` if they create a policy per device, and add `--ignore cluster/inline-policies`")?;
        }

        let unused = self
            .state
            .all(POLICY)
            .filter(|(_, entry)| matches!(entry, Entry::InlinePolicy { is_used: false }));
        let keys: Vec<_> = unused.map(|(name, _)| Key::new(POLICY, name)).collect();
        keys.iter().try_for_each(|key| {
            self.record_warning(key, "it is not copied, because no certificate has it")
        })
    }
}

fn fields_to_json(fields: &Fields) -> String {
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
