//! Builds and executes catalog changes.

use std::sync::Arc;

use axum::{
    Json,
    extract::FromRequestParts,
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use umbel_core::{
    access::{self, AccessScope, Area, Permissions},
    catalog::{Change, ChangeError, Conditions, Decision, Kind, Outcome, Resource, Verb, decide},
    ids::Name,
    policy::NO_PERMISSIONS_POLICY,
};
use umbel_services::{
    access::{Grantor, Principal},
    catalog::{PreparedChange, dependents, queries, writes},
    certificates::{Refused, policies},
    devices::{check_group_change, registry_events::change_catalog},
};

use super::{
    Definition, ResourcePath, conditions, model::AnyResource, problem, read, resource_at_revision,
};
use crate::{
    api::{
        Context,
        input::{Parameters, PathParams},
        rollouts::{TYPE, count_downgrades, schema_warnings, tally_targets},
    },
    etag,
    problem::{Kind as ProblemKind, Problem},
};

/// Author of a change that has no principal.
const LOCAL_PRINCIPAL: &str = "local";

/// Extractor for the kind, caller and options of a change request.
pub(super) struct ChangeContext {
    pub(super) kind: Kind,
    author: String,
    /// The caller's permissions. `None` if the request has no principal.
    permissions: Option<Arc<Permissions>>,
    /// Set for a dry run.
    dry_run: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for ChangeContext {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let kind = parts.extensions.get::<Kind>().copied();
        let author = parts.extensions.get::<Principal>();
        let permissions = author.map(|principal| Arc::clone(&principal.permissions));
        let author = author
            .map_or(LOCAL_PRINCIPAL, |principal| &principal.name)
            .to_owned();

        Ok(Self {
            kind: kind.ok_or_else(|| Problem::new(ProblemKind::Internal))?,
            author,
            permissions,
            dry_run: Parameters::from_request_parts(parts, state)
                .await?
                .parse::<super::DryRunParams>()?
                .dry_run,
        })
    }
}

impl ChangeContext {
    /// Builds a change of the named resource.
    pub(super) fn into_request(
        self,
        name: Name,
        verb: Verb,
        conditions: Conditions,
    ) -> ChangeRequest {
        ChangeRequest {
            change: Change {
                kind: self.kind,
                name,
                verb,
                conditions,
                caller: self.author,
            },
            permissions: self.permissions,
            dry_run: self.dry_run,
        }
    }

    /// Deletes a resource unless it has dependents.
    pub(super) async fn delete_unused(
        self,
        context: &Context,
        name: Name,
        conditions: Conditions,
    ) -> Result<Response, Problem> {
        let kind = self.kind;
        let permissions = self.permissions.clone();
        let permissions = permissions.as_deref();
        let conflict = dependents::find_conflict(&context.services, kind, &name, permissions);
        if let Some(in_use) = conflict.await? {
            return Err(in_use.into());
        }

        let result = if kind == Kind::Policy {
            self.delete_policy(context, name.clone(), conditions).await
        } else {
            let request = self.into_request(name.clone(), Verb::Delete, conditions);
            request.execute(context).await
        };
        match result {
            Err(problem) if !problem.dependents.is_empty() => {
                Err(dependents::conflict(kind, &name, problem.dependents, permissions).into())
            },
            other => other,
        }
    }

    /// Deletes a policy, unless a certificate gets it at the same time.
    async fn delete_policy(
        self,
        context: &Context,
        policy: Name,
        conditions: Conditions,
    ) -> Result<Response, Problem> {
        let services = &context.services;
        if let Some(permissions) = &self.permissions {
            Grantor::new(services, permissions)
                .check_policy_deletion(&policy)
                .await
                .map_err(|error| problem(error, &conditions))?;
        }

        let attached_certificate = if self.dry_run {
            policies::find_certificate_with_policy(services, &policy).await?
        } else {
            let result =
                policies::delete(services, &policy, conditions.clone(), &self.author).await;
            result.map_err(|error| {
                if let Refused::List(error) = error {
                    return problem(error, &conditions);
                }
                error.into()
            })?
        };

        if let Some(attached_certificate) = attached_certificate {
            let detail = format!(
                "the certificate {attached_certificate} has this policy, or a deleted one: detach it first"
            );
            return Err(Problem::new(ProblemKind::Conflict).with_detail(detail));
        }
        if self.dry_run {
            let request = self.into_request(policy, Verb::Delete, conditions);
            return request.execute(context).await;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// Builds a change that replaces or patches the path's resource with the body.
    pub(super) fn into_request_with_body(
        self,
        PathParams(ResourcePath { name }): PathParams<ResourcePath>,
        headers: &HeaderMap,
        body: &[u8],
        media_types: &[&str],
        verb: fn(String) -> Verb,
    ) -> Result<ChangeRequest, Problem> {
        let definition = Definition::read(headers, body, media_types, self.kind, Some(&name))?;
        Ok(self.into_request(name, verb(definition.spec), conditions(headers)?))
    }
}

/// A catalog change that awaits authorization and execution.
pub(super) struct ChangeRequest {
    change: Change,
    permissions: Option<Arc<Permissions>>,
    dry_run: bool,
}

impl ChangeRequest {
    pub(super) async fn execute(self, context: &Context) -> Result<Response, Problem> {
        let permissions = self
            .permissions
            .unwrap_or_else(|| Arc::new(Permissions::all()));
        let scope = permissions.scope(Area::Alerts, access::Verb::Read);

        let kind = self.change.kind;
        let name = self.change.name.clone();
        let conditions = self.change.conditions.clone();
        let prepared = writes::prepare(&context.services, &permissions, self.change).await;
        let prepared = prepared.map_err(|error| problem(error, &conditions))?;
        let PreparedChange { change, secret } = prepared;

        if self.dry_run {
            let validation = Box::pin(check_group_change(&context.services, &change)).await;
            validation.map_err(|error| problem(error, &conditions))?;
            let preview = evaluate_dry_run(context, &scope, &change).await;
            return preview.map_err(|change_error| problem(change_error.into(), &conditions));
        }

        if kind == Kind::Policy && change.verb == Verb::Delete {
            Box::pin(keep_attachments_effective(context, &change)).await?;
        }
        let result = change_catalog(&context.services, &permissions, change).await;
        let outcome = result.map_err(|error| problem(error, &conditions))?;
        let status = match outcome {
            Outcome::Deleted(_) => return Ok(StatusCode::NO_CONTENT.into_response()),
            Outcome::Created(_) => StatusCode::CREATED,
            Outcome::Changed(_) | Outcome::Unchanged(_) => StatusCode::OK,
        };

        let stored = resource_at_revision(context, kind, &name, outcome.revision())?;
        let mut body = AnyResource::new(kind, &name, &stored);
        body.warnings = warnings(context, &scope, kind, &name, &stored).await;
        body.token = secret.map(|secret| secret.reveal().to_owned());
        let etag_header = (header::ETAG, etag::for_version(stored.revision));
        Ok((status, [etag_header], Json(body)).into_response())
    }
}

/// Returns the warnings about a resource that is being saved.
async fn warnings(
    context: &Context,
    scope: &AccessScope,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Option<Vec<String>> {
    if kind != Kind::Rollout {
        return queries::warnings(&context.services, scope, kind, name, resource).await;
    }

    let rollout = read(context, |catalog| catalog.parse_rollout(name, resource))?;
    let Some(count) = count_downgrades(context, &rollout).await else {
        return schema_warnings(context, &rollout).await;
    };
    let devices = if count == 1 { "device" } else { "devices" };
    Some(vec![format!(
        "The rollout may downgrade {count} {devices} with a newer version. To skip such devices, use `downgrade: false` in the action."
    )])
}

/// Prepares the forced deletion of a policy. Nodes read the policies of certificates only while the catalog marks
/// one as attached. Without that mark, the certificates of the deleted policy would get the default policy.
async fn keep_attachments_effective(context: &Context, change: &Change) -> Result<(), Problem> {
    let services = &context.services;
    if !policies::versions(services, &change.name).is_some_and(|(_, versions)| versions.is_attached)
    {
        return Ok(());
    }
    if change.name.as_str() == NO_PERMISSIONS_POLICY {
        let detail = format!(
            "forcing the deletion of `{NO_PERMISSIONS_POLICY}` could give its certificates the device policy: detach it, then delete it without `force`"
        );
        return Err(Problem::new(ProblemKind::Conflict).with_detail(detail));
    }

    let result = policies::ensure_placeholder(services, &change.caller).await;
    result.map_err(|error| problem(error, &change.conditions))
}

/// Evaluates a change against the local catalog without committing it.
async fn evaluate_dry_run(
    context: &Context,
    scope: &AccessScope,
    change: &Change,
) -> Result<Response, ChangeError> {
    let kind = change.kind;
    let name = &change.name;
    let now = context.services.clock.wall();
    let (current, decision) = read(context, |catalog| {
        let current = catalog.get(kind, name).cloned();
        // A placeholder revision above the current one.
        let revision = current.as_ref().map_or(0, |current| current.revision) + 1;
        (current, decide(catalog, change, revision, now))
    });

    let is_new = current.is_none();
    let resource = match (decision?, current) {
        (Decision::Delete, _) => return Ok(StatusCode::NO_CONTENT.into_response()),
        (Decision::Put(resource), _) => Arc::new(resource),
        (Decision::Keep(_), Some(current)) => current,
        (Decision::Keep(_), None) => return Err(ChangeError::NotFound(kind, name.clone())),
    };
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };

    let mut body = AnyResource::new(kind, name, &resource);
    body.warnings = warnings(context, scope, kind, name, &resource).await;
    if let Some(rollout) = read(context, |catalog| catalog.parse_rollout(name, &resource)) {
        body.device_count = tally_targets(context, &rollout, TYPE)
            .await
            .map(|tally| tally.count);
    }
    Ok((status, Json(body)).into_response())
}
