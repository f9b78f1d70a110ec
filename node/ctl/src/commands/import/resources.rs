//! Copies types, groups, templates, the event configuration and rules.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use umbel_core::{
    catalog::{EVENTS_SETTING, EventType},
    import::{Action, Failure, Key, Report},
    provisioning::import_policy_document,
    rules::aws::{self, NamedSink},
};

use super::{
    GROUP, Import, Outcome, RULE, TEMPLATE, TYPE, at,
    policies::policy_name,
    rules::RulePlan,
    source::{
        DESCRIBE_GROUP, DESCRIBE_TEMPLATE, GET_RULE, Operation, operation, read_each,
        skip_unless_fatal,
    },
    state::Entry,
    str_at,
};
use crate::commands::failure::CommandError;

struct SourceGroup {
    name: String,
    description: Value,
    policies: Vec<String>,
}

impl SourceGroup {
    fn parent(&self) -> Option<&str> {
        at(&self.description, "/thingGroupMetadata/parentGroupName").as_str()
    }
}

impl Import {
    pub(super) async fn import_types(&mut self) -> Outcome {
        let page = self
            .next_page(operation(
                "ListThingTypes",
                "/thing-types?maxResults=250",
                "thingTypes",
            ))
            .await?;
        let planned = page.iter().map(|summary| {
            let spec = json!({
                "description": at(summary, "/thingTypeProperties/thingTypeDescription"),
                "searchable": at(summary, "/thingTypeProperties/searchableAttributes"),
                "deprecated": (at(summary, "/thingTypeMetadata/deprecated") == true).then_some(true),
            });
            (Key::new(TYPE, str_at(summary, "/thingTypeName")), Ok(resource_action(&spec, Vec::new())))
        });

        for (key, report) in self.submit(planned.collect()).await? {
            self.record(key, report, Entry::Imported)?;
        }
        Ok(())
    }

    pub(super) async fn import_groups(&mut self) -> Outcome {
        let list = operation(
            "ListThingGroups",
            "/thing-groups?maxResults=250",
            "thingGroups",
        );
        let names = names_at(&self.source.list_all(list, &[]).await?, "/groupName");
        let groups = read_each(&names, |name| self.read_group(name)).await?;

        let mut waiting = Vec::new();
        for (name, group) in names.iter().zip(groups) {
            match group {
                Ok(group) => waiting.push(group),
                Err(failure) => {
                    self.record(Key::new(GROUP, name), failure.into(), Entry::Imported)?;
                },
            }
        }

        // Each round copies one level of the hierarchy. The last one reports the groups without a parent.
        while !waiting.is_empty() {
            let (mut ready, mut deferred): (Vec<_>, Vec<_>) =
                waiting.into_iter().partition(|group| {
                    group
                        .parent()
                        .is_none_or(|parent| self.state.get(GROUP, parent).is_some())
                });
            if ready.is_empty() {
                ready.append(&mut deferred);
            }
            Box::pin(self.copy_groups(&ready)).await?;
            waiting = deferred;
        }
        Ok(())
    }

    async fn read_group(&self, name: &str) -> Outcome<SourceGroup> {
        let description = self.source.describe(DESCRIBE_GROUP, name).await?;
        let policies = if at(&description, "/queryString").is_null() {
            self.attached_policies(str_at(&description, "/thingGroupArn"))
                .await?
        } else {
            Vec::new()
        };
        Ok(SourceGroup {
            name: name.to_owned(),
            description,
            policies,
        })
    }

    async fn copy_groups(&mut self, groups: &[SourceGroup]) -> Outcome {
        let mut actions = Vec::new();
        for group in groups {
            let action =
                self.catalog_policies(&group.policies)
                    .await?
                    .and_then(|mut dependencies| {
                        let policies: Vec<_> =
                            dependencies.iter().map(|key| key.name.clone()).collect();
                        if let Some(parent) = group.parent() {
                            self.state.dependency(GROUP, parent)?;
                            dependencies.push(Key::new(GROUP, parent));
                        }

                        let properties = at(&group.description, "/thingGroupProperties");
                        let spec = json!({
                            "description": at(properties, "/thingGroupDescription"),
                            "attributes": at(properties, "/attributePayload/attributes"),
                            "parent": group.parent(),
                            "query": at(&group.description, "/queryString"),
                            "policies": policies,
                        });
                        Ok(resource_action(&spec, dependencies))
                    });
            actions.push((Key::new(GROUP, &group.name), action));
        }

        for (group, (key, report)) in groups.iter().zip(self.submit(actions).await?) {
            if at(&group.description, "/queryString").is_string() {
                // Its members do not depend on it, even if it fails.
                self.count_report(&key, &report)?;
                self.remember(key, Entry::Imported)?;
                continue;
            }

            let own_policies = report
                .fields
                .get("policies")
                .and_then(|text| serde_json::from_str(text).ok());
            let mut policies: Vec<String> = own_policies.unwrap_or_default();
            policies.extend_from_slice(
                self.state
                    .group_policies(GROUP, group.parent().unwrap_or_default()),
            );
            self.record(key, report, Entry::Member { policies })?;
        }
        Ok(())
    }

    pub(super) async fn import_templates(&mut self) -> Outcome {
        let list = operation(
            "ListProvisioningTemplates",
            "/provisioning-templates?maxResults=250",
            "templates",
        );
        let names = names_at(&self.optional_list(TEMPLATE, list).await?, "/templateName");
        let templates =
            read_each(&names, |name| self.source.describe(DESCRIBE_TEMPLATE, name)).await?;

        for (name, template) in names.iter().zip(templates) {
            let key = Key::new(TEMPLATE, name);
            let action = match template {
                Ok(template) => Box::pin(self.plan_template(&key, &template)).await?,
                Err(failure) => Err(failure),
            };
            let report = self.submit_one(&key, action).await?;
            self.record(key, report, Entry::Imported)?;
        }
        Ok(())
    }

    async fn plan_template(
        &mut self,
        key: &Key,
        template: &Value,
    ) -> Outcome<Result<Action, Failure>> {
        let mut document: Value = match serde_json::from_str(str_at(template, "/templateBody")) {
            Ok(document) => document,
            Err(error) => {
                return Ok(Err(Failure::Rejected(format!(
                    "the body is not JSON: {error}"
                ))));
            },
        };

        let mut policies = default_policies(&mut document);
        let resources = document.get_mut("Resources").and_then(Value::as_object_mut);
        for (_, definition) in resources.into_iter().flatten() {
            if let Some(Value::String(name)) = definition.pointer_mut("/Properties/PolicyName") {
                policies.push(name.clone());
                *name = policy_name(name);
            }
            let Some(inline_policy) = definition.pointer_mut("/Properties/PolicyDocument") else {
                continue;
            };
            match import_policy_document(inline_policy, self.run.source.arn_scope()) {
                Ok(Some(cleaned)) => {
                    let report = Report {
                        problems: cleaned.problems,
                        warnings: cleaned.warnings,
                        ..Report::default()
                    };
                    self.add_findings(key, &report)?;
                    *inline_policy = cleaned.document;
                },
                Ok(None) => {},
                Err(error) => return Ok(Err(Failure::Skipped(format!("its policy: {error}")))),
            }
        }

        let is_enabled = at(template, "/enabled") == true;
        let is_first_connect = at(template, "/type") == "JITP";
        if is_enabled && !is_first_connect {
            self.record_problem(&Key::new("renewal", &key.name), "certificates from this template expire after one year: make the firmware renew them, and add `--ignore renewal`",
            )?;
        }

        let spec = json!({
            "document": document,
            "description": at(template, "/description"),
            "enabled": is_enabled,
            "first_connect": is_first_connect,
            "role_arn": at(template, "/provisioningRoleArn"),
            "hook": at(template, "/preProvisioningHook/targetArn"),
        });
        Ok(self
            .catalog_policies(&policies)
            .await?
            .map(|dependencies| resource_action(&spec, dependencies)))
    }

    pub(super) async fn events(&mut self) -> Outcome {
        let describe = operation(
            "DescribeEventConfigurations",
            "/event-configurations",
            "eventConfigurations",
        );
        let event_configurations = match self.source.get(describe, &[]).await {
            Err(CommandError::Refused { status: 404, .. }) => return Ok(()),
            result => skip_unless_fatal(result)?,
        };

        let action = event_configurations.map(|event_configurations| {
            let enabled = EventType::ALL
                .map(EventType::as_str)
                .into_iter()
                .filter(|name| {
                    at(
                        &event_configurations,
                        &format!("/{}/Enabled", name.to_uppercase()),
                    ) == true
                });
            let spec: Map<_, _> = enabled
                .map(|name| (name.to_owned(), Value::Bool(true)))
                .collect();
            resource_action(&Value::Object(spec), Vec::new())
        });

        let key = Key::new("setting", EVENTS_SETTING);
        let mut report = self.submit_one(&key, action).await?;
        // Other sources enable further types. A rule whose type is off gets its own warning.
        report.warnings.clear();

        let enabled = report.fields.iter().filter(|(_, value)| *value == "true");
        self.state.position.events = enabled.map(|(name, _)| name.to_uppercase()).collect();
        if report.fields.is_empty() {
            return self.add_findings(&key, &report);
        }
        self.count_report(&key, &report)
    }

    pub(super) async fn import_rules(&mut self) -> Outcome {
        let sinks = self.local_list("sinks").await?;
        let sinks: Vec<_> = sinks
            .iter()
            .map(|sink| (str_at(sink, "/name").to_owned(), at(sink, "/spec").clone()))
            .collect();

        let list = operation("ListTopicRules", "/rules?maxResults=250", "rules");
        let names = names_at(&self.optional_list(RULE, list).await?, "/ruleName");
        let rules = read_each(&names, |name| self.source.describe(GET_RULE, name)).await?;

        let mut planned = Vec::new();
        let mut plans = Vec::new();
        for (name, rule) in names.iter().zip(rules) {
            let plan = rule.and_then(|rule| {
                self.rule_options
                    .plan(name, &rule, &sinks)
                    .map_err(Failure::Rejected)
            });
            let action = plan
                .as_ref()
                .map(|plan| resource_action(&plan.spec, Vec::new()))
                .map_err(Failure::clone);
            planned.push((Key::new(RULE, name), action));
            plans.push(plan.unwrap_or_default());
        }

        Box::pin(self.test_sinks(&mut plans, &sinks)).await?;

        for (plan, (key, mut report)) in plans.into_iter().zip(self.submit(planned).await?) {
            let enabled_events = &self.state.position.events;
            if !plan.events.is_empty()
                && !plan
                    .events
                    .iter()
                    .any(|name| enabled_events.contains(*name))
            {
                report.warnings.push(format!(
                    "it never fires, because the event type {} is off",
                    plan.events.join(" or ")
                ));
            }

            // A user who has set `any_device` has followed the advice.
            let has_any_device = report.fields.contains_key("any_device");
            report.problems.extend(
                plan.problems
                    .into_iter()
                    .filter(|problem| !(has_any_device && problem.contains("`any_device"))),
            );
            report.warnings.extend(plan.warnings);
            self.record(key, report, Entry::Imported)?;
        }
        Ok(())
    }

    /// Tests each destination once. Omits webhooks, because their consumers would get a test event.
    async fn test_sinks(&mut self, plans: &mut [RulePlan], sinks: &[NamedSink]) -> Outcome {
        let mut plans_by_sink = BTreeMap::<_, Vec<usize>>::new();
        for (index, plan) in plans.iter().enumerate() {
            for action in aws::actions(&plan.spec) {
                let sink = str_at(action, "/sink");
                let is_testable = sinks
                    .iter()
                    .any(|(name, spec)| name == sink && at(spec, "/type") != "webhook");
                if is_testable && at(&plan.spec, "/disabled") != true {
                    let resource = at(action, "/resource").as_str().map(str::to_owned);
                    plans_by_sink
                        .entry((Key::new("sink", sink), resource))
                        .or_default()
                        .push(index);
                }
            }
        }

        for ((key, resource), indexes) in plans_by_sink {
            let report = self
                .submit_one(&key, Ok(Action::CheckSink { resource }))
                .await?;
            let Some(failure) = report.failure else {
                continue;
            };
            for index in indexes {
                if let Some(plan) = plans.get_mut(index) {
                    plan.problems.push(format!(
                        "the test of its {key} failed: {}",
                        failure.detail()
                    ));
                }
            }
        }
        Ok(())
    }

    /// Lists resources that the import does not copy.
    pub(super) async fn list_unsupported_resources(&mut self) -> Outcome {
        for (list, kind, pointer, hint) in [
            (
                operation("ListCACertificates", "/cacertificates", "certificates"),
                "CA",
                "/certificateId",
                "for just-in-time provisioning, register it with RegisterCACertificate; then add `--ignore CA`",
            ),
            (
                operation("ListAuthorizers", "/authorizers/", "authorizers"),
                "authorizer",
                "/authorizerName",
                "serve its function over HTTPS, and create an authorizer of the same name",
            ),
            (
                operation("ListRoleAliases", "/role-aliases", "roleAliases"),
                "role alias",
                "",
                "Umbel does not provide AWS credentials",
            ),
            (
                operation("ListJobs", "/jobs?status=IN_PROGRESS", "jobs"),
                "job",
                "/jobId",
                "let it finish, or create it again",
            ),
            (
                operation("ListJobs", "/jobs?status=SCHEDULED", "jobs"),
                "job",
                "/jobId",
                "it is scheduled: create it again",
            ),
        ] {
            let names = names_at(&self.optional_list(kind, list).await?, pointer);
            let mut local_names = BTreeSet::new();
            if kind == "authorizer" && !names.is_empty() {
                local_names.extend(names_at(&self.local_list("authorizers").await?, "/name"));
            }
            for name in names.iter().filter(|name| !local_names.contains(*name)) {
                self.record_problem(&Key::new(kind, name), hint)?;
            }
        }
        self.list_unused_policies()
    }

    /// Lists resources that devices can connect without. A source that does not know the call has none.
    async fn optional_list(
        &mut self,
        kind: &str,
        list_operation: Operation,
    ) -> Outcome<Vec<Value>> {
        match self.source.list_all(list_operation, &[]).await {
            Err(CommandError::Refused { status: 404, .. }) => {},
            result => match skip_unless_fatal(result)? {
                Ok(items) => return Ok(items),
                Err(failure) => {
                    self.record_problem(&Key::new("all", list_operation.field), failure.detail())?;
                },
            },
        }
        self.state.position.unlisted_kinds.insert(kind.to_owned());
        Ok(Vec::new())
    }
}

/// Returns the policies that a template names in the defaults of parameters, and gives them their names in Umbel.
fn default_policies(template: &mut Value) -> Vec<String> {
    let resources = at(template, "/Resources").as_object().into_iter().flatten();
    let pointers: BTreeSet<_> = resources
        .filter_map(|(_, definition)| at(definition, "/Properties/PolicyName/Ref").as_str())
        .map(|parameter| format!("/Parameters/{parameter}/Default"))
        .collect();

    let mut policies = Vec::new();
    for pointer in pointers {
        if let Some(Value::String(name)) = template.pointer_mut(&pointer) {
            policies.push(name.clone());
            *name = policy_name(name);
        }
    }
    policies
}

fn resource_action(spec: &Value, dependencies: Vec<Key>) -> Action {
    Action::Resource {
        spec: spec.to_string(),
        requires: dependencies,
    }
}

pub(super) fn names_at(list: &[Value], pointer: &str) -> Vec<String> {
    list.iter()
        .map(|item| str_at(item, pointer).to_owned())
        .collect()
}
