//! Resources that a request tests without storing them.

use std::sync::Arc;

use serde_json::{Map, Value};
use umbel_core::{
    catalog::{Change, Conditions, Decision, Kind, Resource, Verb, decide},
    ids::Name,
};
use umbel_services::{access::Principal, catalog::writes};

use super::{problem, read, resource_not_found};
use crate::{api::Context, problem::Problem};

/// Runs the checks of a PUT, and returns the resource that it would store.
pub(in crate::api) async fn validate(
    context: &Context,
    principal: &Principal,
    kind: Kind,
    name: &Name,
    spec: Map<String, Value>,
) -> Result<Arc<Resource>, Problem> {
    let services = &context.services;
    let change = Change {
        kind,
        name: name.clone(),
        verb: Verb::Replace(Value::Object(spec).to_string()),
        conditions: Conditions::default(),
        caller: principal.name.to_string(),
    };

    let to_problem = |error| problem(error, &Conditions::default());
    let prepared = writes::prepare_test(services, &principal.permissions, change)
        .await
        .map_err(to_problem)?;
    let resource = read(context, |catalog| {
        decide(catalog, &prepared.change, 0, services.clock.wall()).map(|decision| match decision {
            Decision::Put(resource) => Some(Arc::new(resource)),
            Decision::Keep(_) | Decision::Delete => catalog.get(kind, name).cloned(),
        })
    });
    resource
        .map_err(|error| to_problem(error.into()))?
        .ok_or_else(|| resource_not_found(kind, name))
}
