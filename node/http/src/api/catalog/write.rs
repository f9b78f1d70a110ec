//! What somebody wants of a resource, and how it is carried out.

use std::sync::Arc;

use axum::{
    Json,
    extract::FromRequestParts,
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use umbel_core::{
    access::Rights,
    catalog::{Change, Conditions, Decision, Kind, Outcome, Rejected, Verb, decide},
    escalation::Grant,
    ids::Name,
};
use umbel_services::{
    access::{Grantor, Principal},
    catalog::Prepared,
    certificates::{Refused, policies},
    devices::registry_events::change_catalog,
};

use super::{
    Definition, ResourcePath, conditions, dependents, made, model::AnyResource, problem, read,
};
use crate::{
    api::{
        Context,
        input::{Parameters, Segments},
        rollouts::count_targets,
    },
    etag,
    problem::{Kind as Trouble, Problem},
};

/// Who changes something where nobody is asked for a name.
const LOCAL: &str = "local";

/// What every request that changes something says beside its body.
pub(super) struct Asked {
    pub(super) kind: Kind,
    by: String,
    /// What they may do themselves; unknown where nobody is asked who they are.
    rights: Option<Arc<Rights>>,
    /// Nothing is to be changed.
    is_trial: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Asked {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let kind = parts.extensions.get::<Kind>().copied();
        let by = parts.extensions.get::<Principal>();
        let rights = by.map(|principal| Arc::clone(&principal.rights));
        let by = by.map_or(LOCAL, |principal| &principal.name).to_owned();
        Ok(Self {
            kind: kind.ok_or_else(|| Problem::new(Trouble::Internal))?,
            by,
            rights,
            is_trial: Parameters::from_request_parts(parts, state)
                .await?
                .parse::<super::Trying>()?
                .dry_run,
        })
    }
}

impl Asked {
    /// That this becomes of a resource.
    pub(super) fn wish(self, name: Name, verb: Verb, conditions: Conditions) -> Wish {
        Wish {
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
            let now = context.services.clock.wall();
            let resources = read(context, |catalog| catalog.dependents(kind, &name, now));
            return Err(conflict(
                [dependents::of_resources(resources), in_shards].concat(),
            ));
        }
        let deleted = if kind == Kind::Policy {
            self.delete_policy(context, name.clone(), conditions).await
        } else {
            let wish = self.wish(name.clone(), Verb::Delete, conditions);
            wish.carry_out(context).await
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
            policies::holder(services, &policy).await?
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
            let detail = format!("the certificate {holder} has this policy: detach it first");
            return Err(Problem::new(Trouble::Conflict).with_detail(detail));
        }
        if self.is_trial {
            let wish = self.wish(policy, Verb::Delete, conditions);
            return wish.carry_out(context).await;
        }
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// That the resource of a path becomes what a body says, or is changed by it.
    pub(super) fn defined(
        self,
        Segments(ResourcePath { name }): Segments<ResourcePath>,
        headers: &HeaderMap,
        body: &[u8],
        (accepted, verb): (&[&str], fn(String) -> Verb),
    ) -> Result<Wish, Problem> {
        let definition = Definition::read(headers, body, accepted, self.kind, Some(&name))?;
        Ok(self.wish(name, verb(definition.spec), conditions(headers)?))
    }
}

/// A change that somebody wants.
pub(super) struct Wish {
    change: Change,
    rights: Option<Arc<Rights>>,
    is_trial: bool,
}

impl Wish {
    pub(super) async fn carry_out(self, context: &Context) -> Result<Response, Problem> {
        let catalog = &context.services.catalog;
        if let Some(rights) = &self.rights {
            Grantor::new(&context.services, rights).check(Grant::Change(&self.change))?;
        }
        let (kind, name) = (self.change.kind, self.change.name.clone());
        let conditions = self.change.conditions.clone();
        let prepared = catalog.prepare(self.change).await;
        let prepared = prepared.map_err(|refused| problem(refused, &conditions))?;
        let Prepared { change, secret } = prepared;
        if self.is_trial {
            let tried = tried(context, &change).await;
            return tried.map_err(|rejected| problem(rejected.into(), &conditions));
        }
        let changed = change_catalog(&context.services, change).await;
        let outcome = changed.map_err(|refused| problem(refused, &conditions))?;
        let status = match outcome {
            Outcome::Deleted(_) => return Ok(StatusCode::NO_CONTENT.into_response()),
            Outcome::Created(_) => StatusCode::CREATED,
            Outcome::Changed(_) | Outcome::Unchanged(_) => StatusCode::OK,
        };
        let made = made(context, kind, &name, outcome.revision())?;
        let mut shown = AnyResource::new(kind, &name, &made);
        shown.token = secret.map(|secret| secret.reveal().to_owned());
        let tag = (header::ETAG, etag::of(made.revision));
        Ok((status, [tag], Json(shown)).into_response())
    }
}

/// What a change would come to, as far as this node knows.
async fn tried(context: &Context, change: &Change) -> Result<Response, Rejected> {
    let (kind, name, now) = (change.kind, &change.name, context.services.clock.wall());
    let (current, decided) = read(context, |catalog| {
        let current = catalog.get(kind, name).cloned();
        // Later than what there is; nobody has been given this number.
        let revision = current.as_ref().map_or(0, |current| current.revision) + 1;
        (current, decide(catalog, change, revision, now))
    });
    let is_new = current.is_none();
    let made = match (decided?, current) {
        (Decision::Delete, _) => return Ok(StatusCode::NO_CONTENT.into_response()),
        (Decision::Put(made), _) => Arc::new(made),
        (Decision::Keep(_), Some(current)) => current,
        (Decision::Keep(_), None) => return Err(Rejected::NotFound(kind, name.clone())),
    };
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let mut shown = AnyResource::new(kind, name, &made);
    if let Some(rollout) = read(context, |catalog| catalog.rollout_of(name, &made)) {
        shown.device_count = count_targets(context, &rollout).await;
    }
    Ok((status, Json(shown)).into_response())
}
