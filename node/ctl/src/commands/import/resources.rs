//! Copies the resources that Umbel stores in its catalog.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use umbel_core::{
    catalog::Kind,
    ids::Name,
    json::{Json, JsonObject, apply_merge_patch, members},
    rules::{self, SQL_VERSION},
};

use super::{Import, NO_PERMISSIONS, Outcome, at, source::operation, string};
use crate::commands::{client::Method, failure::CommandError, show::items};

impl Import {
    /// Stores a resource, or lists the reason. Returns whether it is stored.
    async fn put(&mut self, kind: Kind, name: &str, spec: Result<Value, String>) -> Outcome<bool> {
        // Replacing a type would delete its shadow contracts, which AWS does not have.
        let patch = spec
            .as_ref()
            .ok()
            .filter(|_| kind == Kind::Type)
            .map(|spec| json!({ "spec": spec }).to_string());
        let spec = spec.and_then(|spec| {
            let spec = apply_merge_patch(
                &JsonObject::default(),
                &members(&spec.to_string()).map_err(|error| error.to_string())?,
            );
            kind.validate(
                &Name::parse(name).map_err(|error| error.to_string())?,
                &spec,
            )
            .map_err(|error| format!("{}: {}", error.pointer, error.detail))?;
            Ok(format!("{{\"spec\":{}}}", Json::Object(spec).to_text()))
        });
        let problem = match spec {
            Ok(_) if self.is_dry_run => None,
            Ok(body) => match self
                .patch_or_put(&["api", "v1", kind.plural(), name], patch, body)
                .await
            {
                Err(CommandError::Refused {
                    status: 400 | 409 | 413 | 422,
                    detail,
                }) => Some(detail),
                other => other.map(|_| None)?,
            },
            Err(problem) => Some(problem),
        };
        if name != NO_PERMISSIONS || problem.is_some() {
            self.record(kind.singular(), name, problem.as_deref())?;
        }
        Ok(problem.is_none())
    }

    async fn patch_or_put(
        &self,
        route: &[&str],
        patch: Option<String>,
        body: String,
    ) -> Outcome<Value> {
        if let Some(patch) = patch {
            match self.send(Method::PATCH, route, patch).await {
                Err(CommandError::Refused { status: 404, .. }) => {},
                result => return result,
            }
        }
        self.send(Method::PUT, route, body).await
    }

    pub(super) async fn policies(&mut self) -> Outcome {
        self.put(
            Kind::Policy,
            NO_PERMISSIONS,
            Ok(json!({"Version": "2012-10-17", "Statement": []})),
        )
        .await?;
        for summary in self
            .source
            .all(
                operation("ListPolicies", "/policies?pageSize=250", "policies"),
                &[],
            )
            .await?
        {
            let name = string(&summary, "/policyName");
            let document = self
                .source
                .get(
                    operation("GetPolicy", "/policies/{}", "policyDocument"),
                    &[name],
                )
                .await?;
            let spec = serde_json::from_str(string(&document, ""))
                .map_err(|error| format!("the document is not JSON: {error}"));
            if self.put(Kind::Policy, &policy_name(name), spec).await? {
                self.state.position.policies.insert(name.to_owned());
            }
        }
        Ok(())
    }

    /// Lists the policies of a certificate or group. Without one of them, it could lack a `Deny`, so it is not imported.
    pub(super) async fn attached_policies(
        &self,
        arn: &str,
    ) -> Outcome<Result<Vec<String>, String>> {
        let attached = self
            .source
            .all(
                operation("ListAttachedPolicies", "/attached-policies/{}", "policies"),
                &[arn],
            )
            .await?;
        let names = attached.iter().map(|policy| string(policy, "/policyName"));
        Ok(names
            .map(|name| {
                self.state
                    .position
                    .policies
                    .contains(name)
                    .then(|| policy_name(name))
                    .ok_or_else(|| format!("its policy {name} was not imported"))
            })
            .collect())
    }

    /// A deprecated type accepts no new things, so deprecations follow in a later step.
    pub(super) async fn types(&mut self, only_deprecations: bool) -> Outcome {
        for one in self
            .source
            .all(
                operation(
                    "ListThingTypes",
                    "/thing-types?maxResults=250",
                    "thingTypes",
                ),
                &[],
            )
            .await?
        {
            let name = string(&one, "/thingTypeName");
            if !only_deprecations {
                let spec = json!({"description": at(&one, "/thingTypeProperties/thingTypeDescription"), "searchable": at(&one, "/thingTypeProperties/searchableAttributes"), "deprecated": null});
                self.put(Kind::Type, name, Ok(spec)).await?;
            } else if at(&one, "/thingTypeMetadata/deprecated") == true && !self.is_dry_run {
                match self
                    .send(
                        Method::PATCH,
                        &["api", "v1", "types", name],
                        json!({"spec": {"deprecated": true}}).to_string(),
                    )
                    .await
                {
                    // The first step has listed a type that is missing.
                    Ok(_)
                    | Err(CommandError::Refused {
                        status: 400 | 404, ..
                    }) => {},
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    pub(super) async fn groups(&mut self) -> Outcome {
        let mut children = BTreeMap::<String, Vec<Value>>::new();
        for summary in self
            .source
            .all(
                operation(
                    "ListThingGroups",
                    "/thing-groups?maxResults=250",
                    "thingGroups",
                ),
                &[],
            )
            .await?
        {
            let group = self
                .source
                .get(
                    operation("DescribeThingGroup", "/thing-groups/{}", ""),
                    &[string(&summary, "/groupName")],
                )
                .await?;
            children
                .entry(string(&group, "/thingGroupMetadata/parentGroupName").to_owned())
                .or_default()
                .extend(Some(group).filter(Value::is_object));
        }
        let mut ready = children.remove("").unwrap_or_default();
        while let Some(group) = ready
            .pop()
            .or_else(|| children.values_mut().find_map(Vec::pop))
        {
            let (name, parent, query) = (
                string(&group, "/thingGroupName"),
                at(&group, "/thingGroupMetadata/parentGroupName"),
                at(&group, "/queryString"),
            );
            let policies = match parent.as_str() {
                Some(parent) if self.state.position.groups.get(parent) != Some(&true) => {
                    Err(format!("its parent {parent} was not imported"))
                },
                _ if query.is_string() => Ok(Vec::new()),
                _ => {
                    self.attached_policies(string(&group, "/thingGroupArn"))
                        .await?
                },
            };
            let spec = policies.map(|policies| {
                json!({
                    "description": at(&group, "/thingGroupProperties/thingGroupDescription"),
                    "attributes": at(&group, "/thingGroupProperties/attributePayload/attributes"),
                    "parent": parent,
                    "query": query,
                    "policies": Some(policies).filter(|all| !all.is_empty()),
                })
            });
            let is_stored = self.put(Kind::Group, name, spec).await?;
            if query.is_null() {
                self.state
                    .position
                    .groups
                    .insert(name.to_owned(), is_stored);
            }
            ready.extend(children.remove(name).unwrap_or_default());
        }
        Ok(())
    }

    pub(super) async fn templates(&mut self) -> Outcome {
        for summary in self
            .optional_list(operation(
                "ListProvisioningTemplates",
                "/provisioning-templates?maxResults=250",
                "templates",
            ))
            .await?
        {
            let name = string(&summary, "/templateName");
            let one = self
                .source
                .get(
                    operation(
                        "DescribeProvisioningTemplate",
                        "/provisioning-templates/{}",
                        "",
                    ),
                    &[name],
                )
                .await?;
            let hook = at(&one, "/preProvisioningHook/targetArn");
            let document = serde_json::from_str::<Value>(string(&one, "/templateBody"))
                .map_err(|error| format!("the body is not JSON: {error}"));
            let spec = document.map(|mut document| {
                let resources = document
                    .get_mut("Resources")
                    .and_then(Value::as_object_mut)
                    .into_iter()
                    .flatten();
                for (_, resource) in resources {
                    if let Some(Value::String(policy)) =
                        resource.pointer_mut("/Properties/PolicyName")
                    {
                        *policy = policy_name(policy);
                    }
                }
                json!({
                    "document": document,
                    "description": at(&one, "/description"),
                    "enabled": at(&one, "/enabled") == true,
                    "first_connect": at(&one, "/type") == "JITP",
                    "role_arn": at(&one, "/provisioningRoleArn"),
                    "hook": hook,
                })
            });
            if self.put(Kind::Template, name, spec).await? && !hook.is_null() {
                self.record("hook", string(hook, ""), Some("Umbel cannot call Lambda: add a URL under the function's name to `provisioning.hooks`"))?;
            }
        }
        Ok(())
    }

    pub(super) async fn rules(&mut self) -> Outcome {
        let sinks = self
            .client
            .get(&["api", "v1", "sinks"], &[("limit", "1000".to_owned())])
            .await?;
        let sinks: Vec<_> = items(&sinks, "items")
            .map(|sink| (string(sink, "/name").to_owned(), at(sink, "/spec").clone()))
            .collect();
        for summary in self
            .optional_list(operation(
                "ListTopicRules",
                "/rules?maxResults=250",
                "rules",
            ))
            .await?
        {
            let name = string(&summary, "/ruleName");
            let rule = self
                .source
                .get(operation("GetTopicRule", "/rules/{}", "rule"), &[name])
                .await?;
            let spec = rules::aws::to_spec(&rule, &sinks);
            let may_need_any_device = spec.as_ref().is_ok_and(rules::aws::may_need_any_device);
            if !self.put(Kind::Rule, name, spec).await? {
                continue;
            }
            if may_need_any_device {
                let advice = "the payload chooses the device: set `any_device: true` if publishers name devices that their policy does not cover";
                self.record("permissions of rule", name, Some(advice))?;
            }
            if at(&rule, "/awsIotSqlVersion") != SQL_VERSION {
                self.record("SQL version of rule", name, Some("the rule now uses 2016-03-23: check its results with `umbel ctl rule test`"))?;
            }
        }
        Ok(())
    }

    /// Lists resources that the import does not copy.
    pub(super) async fn others(&mut self) -> Outcome {
        for (list, kind, name, advice) in [
            (
                operation("ListCACertificates", "/cacertificates", "certificates"),
                "CA",
                "/certificateId",
                "for just-in-time provisioning, register it with RegisterCACertificate",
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
        ] {
            for one in self.optional_list(list).await? {
                self.record(kind, string(&one, name), Some(advice))?;
            }
        }
        Ok(())
    }
}

/// In Umbel, the policies `device` and `app` apply to all clients without a policy of their own.
fn policy_name(name: &str) -> String {
    if ["device", "app"].contains(&name) {
        format!("aws:{name}")
    } else {
        name.to_owned()
    }
}
