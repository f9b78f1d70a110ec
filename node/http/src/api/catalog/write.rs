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
    catalog::{Change, ChangeError, Conditions, Decision, Kind, Outcome, Verb, decide},
    escalation::Grant,
    ids::Name,
    policy::NO_PERMISSIONS_POLICY,
};
use umbel_services::{
    access::{Grantor, Principal},
    catalog::PreparedChange,
    certificates::{Refused, policies},
    devices::{check_group_change, registry_events::change_catalog},
};

use super::{
    Definition, ResourcePath, conditions, dependents, model::AnyResource, problem, read,
    resource_at_revision, warnings,
};
use crate::{
    api::{
        Context,
        input::{Parameters, PathParams},
        rollouts::count_targets,
    },
    etag,
    problem::{Kind as Trouble, Problem},
};

/// Author of a change that has no principal.
const LOCAL_PRINCIPAL: &str = "local";

/// Extractor for the kind, caller and options of a change request.
pub(super) struct ChangeContext {
    pub(super) kind: Kind,
    by: String,
    /// The caller's permissions. `None` if the request has no principal.
    rights: Option<Arc<Permissions>>,
    /// Set for a dry run.
    is_trial: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for ChangeContext {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let kind = parts.extensions.get::<Kind>().copied();
        let by = parts.extensions.get::<Principal>();
        let rights = by.map(|principal| Arc::clone(&principal.rights));
        let by = by
            .map_or(LOCAL_PRINCIPAL, |principal| &principal.name)
            .to_owned();
        Ok(Self {
            kind: kind.ok_or_else(|| Problem::new(Trouble::Internal))?,
            by,
            rights,
            is_trial: Parameters::from_request_parts(parts, state)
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
                by: self.by,
            },
            rights: self.rights,
            is_trial: self.is_trial,
        }
    }

    /// Deletes a resource unless it has dependents.
    pub(super) async fn delete_unused(
        self,
        context: &Context,
        name: Name,
        conditions: Conditions,
    ) -> Result<Response, Problem> {
        let (kind, rights) = (self.kind, self.rights.clone());
        let conflict = |found| dependents::conflict((kind, &name), found, rights.as_deref());
        let in_shards = dependents::in_shards(context, kind, &name).await?;
        if !in_shards.is_empty() {
            let resources = dependents::in_catalog(context, kind, &name);
            return Err(conflict([resources, in_shards].concat()));
        }
        let deleted = if kind == Kind::Policy {
            self.delete_policy(context, name.clone(), conditions).await
        } else {
            let wish = self.into_request(name.clone(), Verb::Delete, conditions);
            wish.execute(context).await
        };
        match deleted {
            Err(problem) if !problem.dependents.is_empty() => Err(conflict(problem.dependents)),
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
        let holder = if self.is_trial {
            policies::find_holder(services, &policy).await?
        } else {
            let gone = policies::delete(services, &policy, conditions.clone(), &self.by).await;
            gone.map_err(|why| {
                if let Refused::List(why) = why {
                    return problem(why, &conditions);
                }
                why.into()
            })?
        };
        if let Some(holder) = holder {
            let detail = format!(
                "the certificate {holder} has this policy, or a deleted one: detach it first"
            );
            return Err(Problem::new(Trouble::Conflict).with_detail(detail));
        }
        if self.is_trial {
            let wish = self.into_request(policy, Verb::Delete, conditions);
            return wish.execute(context).await;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// Builds a change that replaces or patches the path's resource with the body.
    pub(super) fn into_request_with_body(
        self,
        PathParams(ResourcePath { name }): PathParams<ResourcePath>,
        headers: &HeaderMap,
        body: &[u8],
        (accepted, verb): (&[&str], fn(String) -> Verb),
    ) -> Result<ChangeRequest, Problem> {
        let definition = Definition::read(headers, body, accepted, self.kind, Some(&name))?;
        Ok(self.into_request(name, verb(definition.spec), conditions(headers)?))
    }
}

/// A catalog change that awaits authorization and execution.
pub(super) struct ChangeRequest {
    change: Change,
    rights: Option<Arc<Permissions>>,
    is_trial: bool,
}

impl ChangeRequest {
    pub(super) async fn execute(self, context: &Context) -> Result<Response, Problem> {
        let catalog = &context.services.catalog;
        if let Some(rights) = &self.rights {
            Grantor::new(&context.services, rights).check(Grant::Change(&self.change))?;
        }
        let scope = self
            .rights
            .as_ref()
            .map_or(AccessScope::Everything, |rights| {
                rights.scope(Area::Alerts, access::Verb::Read)
            });

        let (kind, name) = (self.change.kind, self.change.name.clone());
        let conditions = self.change.conditions.clone();
        let prepared = catalog.prepare(self.change).await;
        let prepared = prepared.map_err(|refused| problem(refused, &conditions))?;
        let PreparedChange { change, secret } = prepared;
        if self.is_trial {
            let checked = Box::pin(check_group_change(&context.services, &change)).await;
            checked.map_err(|refused| problem(refused, &conditions))?;
            let tried = evaluate_dry_run(context, &scope, &change).await;
            return tried.map_err(|rejected| problem(rejected.into(), &conditions));
        }
        if kind == Kind::Policy && change.verb == Verb::Delete {
            Box::pin(keep_attachments_effective(context, &change)).await?;
        }
        let changed = change_catalog(&context.services, change).await;
        let outcome = changed.map_err(|refused| problem(refused, &conditions))?;
        let status = match outcome {
            Outcome::Deleted(_) => return Ok(StatusCode::NO_CONTENT.into_response()),
            Outcome::Created(_) => StatusCode::CREATED,
            Outcome::Changed(_) | Outcome::Unchanged(_) => StatusCode::OK,
        };
        let made = resource_at_revision(context, kind, &name, outcome.revision())?;
        let mut shown = AnyResource::new(kind, &name, &made);
        shown.warnings = warnings::find(context, &scope, kind, &name, &made).await;
        shown.token = secret.map(|secret| secret.reveal().to_owned());
        let tag = (header::ETAG, etag::for_version(made.revision));
        Ok((status, [tag], Json(shown)).into_response())
    }
}

/// Prepares the forced deletion of a policy. Nodes read the policies of certificates only while the catalog marks
/// one as attached. Without that mark, the certificates of the deleted policy would get the default policy.
async fn keep_attachments_effective(context: &Context, change: &Change) -> Result<(), Problem> {
    let services = &context.services;
    if !policies::versions(services, &change.name).is_some_and(|(_, known)| known.is_attached) {
        return Ok(());
    }
    if change.name.as_str() == NO_PERMISSIONS_POLICY {
        let detail = format!(
            "forcing the deletion of `{NO_PERMISSIONS_POLICY}` could give its certificates the device policy: detach it, then delete it without `force`"
        );
        return Err(Problem::new(Trouble::Conflict).with_detail(detail));
    }
    let stored = policies::ensure_placeholder(services, &change.by).await;
    stored.map_err(|refused| problem(refused, &change.conditions))
}

/// Evaluates a change against the local catalog without committing it.
async fn evaluate_dry_run(
    context: &Context,
    scope: &AccessScope,
    change: &Change,
) -> Result<Response, ChangeError> {
    let (kind, name, now) = (change.kind, &change.name, context.services.clock.wall());
    let (current, decided) = read(context, |catalog| {
        let current = catalog.get(kind, name).cloned();
        // A placeholder revision above the current one.
        let revision = current.as_ref().map_or(0, |current| current.revision) + 1;
        (current, decide(catalog, change, revision, now))
    });
    let is_new = current.is_none();
    let made = match (decided?, current) {
        (Decision::Delete, _) => return Ok(StatusCode::NO_CONTENT.into_response()),
        (Decision::Put(made), _) => Arc::new(made),
        (Decision::Keep(_), Some(current)) => current,
        (Decision::Keep(_), None) => return Err(ChangeError::NotFound(kind, name.clone())),
    };
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let mut shown = AnyResource::new(kind, name, &made);
    shown.warnings = warnings::find(context, scope, kind, name, &made).await;
    if let Some(rollout) = read(context, |catalog| catalog.rollout_of(name, &made)) {
        shown.device_count = count_targets(context, &rollout).await;
    }
    Ok((status, Json(shown)).into_response())
}
