//! The control plane of AWS `IoT`: what `boto3.client("iot")` and `aws iot …` call.
//!
//! Whoever asks signs with a token of the catalog and may do what that token may ([`call`]). Each call is a small handler over
//! the registry of devices, their certificates and the catalog; rules that only AWS has stand beside the call that needs them.

mod answer;
mod authorities;
mod authority_registration;
mod call;
mod certificates;
mod commands;
mod defined;
mod endpoint;
mod event_configurations;
mod executions;
mod groups;
mod index;
mod index_numbers;
mod jobs;
mod names;
mod paging;
mod policies;
mod policy_targets;
mod policy_versions;
mod principals;
pub(crate) mod registry_events;
mod tag_store;
mod tags;
mod templates;
mod things;
mod types;

use std::sync::Arc;

use axum::{
    Router, middleware,
    routing::{any, get, post, put},
};
use tokio::sync::watch;

use self::{
    call::{Call, Door},
    groups::members,
};
use super::error::AwsError;
use crate::{
    audit::{self, Audit},
    guard::{Gatekeeper, Rates},
    limits::Limits,
    port::Backend,
};

/// What the audit log says of calls that change something, or are refused: the route, what it is about, what is done.
pub(crate) const ACTS: &[(&str, &str, &str)] = &[
    ("POST /things/{id}", "device", "create"),
    ("PATCH /things/{id}", "device", "change"),
    ("DELETE /things/{id}", "device", "delete"),
    ("PUT /things/{id}/principals", "device", "attach"),
    ("DELETE /things/{id}/principals", "device", "detach"),
    ("POST /keys-and-certificate", "certificate", "create"),
    ("POST /certificate/register", "certificate", "create"),
    ("POST /certificate/register-no-ca", "certificate", "create"),
    ("POST /things/{id}/connectivity-data", "device", "read"),
    ("PATCH /event-configurations", "setting", "change"),
    ("POST /indices/search", "index", "read"),
    ("POST /indices/statistics", "index", "read"),
    ("POST /indices/cardinality", "index", "read"),
    ("POST /indices/percentiles", "index", "read"),
    ("POST /indices/buckets", "index", "read"),
    ("POST /indexing/config", "index", "change"),
    ("POST /thing-groups/{name}", "group", "create"),
    ("PATCH /thing-groups/{name}", "group", "change"),
    ("DELETE /thing-groups/{name}", "group", "delete"),
    ("POST /dynamic-thing-groups/{name}", "group", "create"),
    ("PATCH /dynamic-thing-groups/{name}", "group", "change"),
    ("DELETE /dynamic-thing-groups/{name}", "group", "delete"),
    ("PUT /thing-groups/addThingToThingGroup", "device", "change"),
    (
        "PUT /thing-groups/removeThingFromThingGroup",
        "device",
        "change",
    ),
    (
        "PUT /thing-groups/updateThingGroupsForThing",
        "device",
        "change",
    ),
    ("POST /thing-types/{name}", "type", "create"),
    ("PATCH /thing-types/{name}", "type", "change"),
    ("DELETE /thing-types/{name}", "type", "delete"),
    ("POST /thing-types/{name}/deprecate", "type", "change"),
    ("POST /tags", "tag", "change"),
    ("POST /untag", "tag", "delete"),
    ("POST /policies/{name}", "policy", "create"),
    ("DELETE /policies/{name}", "policy", "delete"),
    ("POST /policies/{name}/version", "policy", "change"),
    (
        "PATCH /policies/{name}/version/{version}",
        "policy",
        "change",
    ),
    (
        "DELETE /policies/{name}/version/{version}",
        "policy",
        "change",
    ),
    ("PUT /target-policies/{name}", "attachment", "create"),
    ("POST /target-policies/{name}", "attachment", "delete"),
    ("PUT /principal-policies/{name}", "attachment", "create"),
    ("DELETE /principal-policies/{name}", "attachment", "delete"),
    ("POST /things", "device", "create"),
    ("POST /provisioning-templates", "template", "create"),
    ("PATCH /provisioning-templates/{name}", "template", "change"),
    (
        "DELETE /provisioning-templates/{name}",
        "template",
        "delete",
    ),
    (
        "POST /provisioning-templates/{name}/versions",
        "template",
        "change",
    ),
    (
        "DELETE /provisioning-templates/{name}/versions/{version}",
        "template",
        "change",
    ),
    (
        "POST /provisioning-templates/{name}/provisioning-claim",
        "claim",
        "create",
    ),
    ("PUT /jobs/{name}", "rollout", "create"),
    ("PATCH /jobs/{name}", "rollout", "change"),
    ("POST /jobs/{name}/targets", "rollout", "change"),
    ("PUT /jobs/{name}/cancel", "rollout", "abort"),
    ("DELETE /jobs/{name}", "rollout", "delete"),
    ("PUT /things/{id}/jobs/{name}", "execution", "start"),
    ("POST /things/{id}/jobs/{name}", "execution", "change"),
    ("PUT /things/{id}/jobs/{name}/cancel", "execution", "cancel"),
    (
        "DELETE /things/{id}/jobs/{name}/executionNumber/{number}",
        "execution",
        "delete",
    ),
    ("PUT /commands/{name}", "command", "create"),
    ("POST /command-executions", "execution", "create"),
    ("DELETE /command-executions/{name}", "execution", "delete"),
    ("POST /cacertificate", "authority", "create"),
    ("PUT /cacertificate/{authority}", "authority", "change"),
    ("DELETE /cacertificate/{authority}", "authority", "delete"),
];

/// What the control plane needs beside the backend.
pub struct Control {
    /// Who knows the tokens that sign.
    pub gatekeeper: Arc<dyn Gatekeeper>,
    /// How often each caller may ask in a minute.
    pub requests_per_minute: u32,
    /// Becomes true when the server stops.
    pub stop: watch::Receiver<bool>,
}

impl Control {
    pub(super) fn router(self, backend: Arc<dyn Backend>, limits: &Limits) -> Router {
        let audit = Audit::start(Arc::clone(&backend), limits, self.stop);
        let door = Arc::new(Door {
            gatekeeper: self.gatekeeper,
            rates: Rates::new(self.requests_per_minute),
            backend,
        });
        Router::new()
            .route("/endpoint", get(endpoint::describe))
            .route("/things", get(things::list))
            .route(
                "/things/{id}",
                get(things::describe)
                    .post(things::create)
                    .patch(things::update)
                    .delete(things::delete),
            )
            .route(
                "/event-configurations",
                get(event_configurations::describe).patch(event_configurations::update),
            )
            .merge(of_certificates())
            .merge(of_the_index())
            .merge(of_groups())
            .merge(of_types_and_tags())
            .merge(of_policies())
            .merge(templates::routes())
            .merge(of_authorities())
            .merge(jobs::routes())
            .merge(commands::routes())
            .route_layer(middleware::from_fn(call::only_known))
            .route_layer(middleware::from_fn_with_state(audit, audit::record))
            .route_layer(middleware::from_fn_with_state(door, call::recognise))
    }
}

fn of_the_index() -> Router {
    Router::new()
        .route("/things/{id}/connectivity-data", post(index::connectivity))
        .route("/indices", get(index::list))
        .route("/indices/{name}", get(index::describe))
        .route("/indices/search", post(index::search))
        .route("/indices/statistics", post(index_numbers::statistics))
        .route("/indices/cardinality", post(index_numbers::cardinality))
        .route("/indices/percentiles", post(index_numbers::percentiles))
        .route("/indices/buckets", post(index_numbers::buckets))
        .route(
            "/indexing/config",
            get(index::configuration).post(index::configure),
        )
}

fn of_certificates() -> Router {
    Router::new()
        .route(
            "/keys-and-certificate",
            post(certificates::create_with_keys),
        )
        .route(
            "/certificates",
            get(certificates::list).post(certificates::create_from_request),
        )
        .route("/certificate/register", post(certificates::register))
        .route("/certificate/register-no-ca", post(certificates::register))
        .route(
            "/certificates/{id}",
            get(certificates::describe)
                .put(certificates::update)
                .delete(certificates::delete),
        )
        .route(
            "/things/{id}/principals",
            get(principals::of_thing)
                .put(principals::attach)
                .delete(principals::detach),
        )
        .route("/principals/things", get(principals::things_of))
        .route("/principals/things-v2", get(principals::things_of_v2))
        .route("/things/{id}/principals-v2", get(principals::of_thing_v2))
}

fn of_groups() -> Router {
    Router::new()
        .route("/thing-groups", get(groups::list))
        .route(
            "/thing-groups/{name}",
            get(groups::describe)
                .post(groups::create)
                .patch(groups::update)
                .delete(groups::delete),
        )
        .route(
            "/dynamic-thing-groups/{name}",
            post(groups::create_dynamic)
                .patch(groups::update_dynamic)
                .delete(groups::delete_dynamic),
        )
        .route("/thing-groups/addThingToThingGroup", put(members::add))
        .route(
            "/thing-groups/removeThingFromThingGroup",
            put(members::remove),
        )
        .route(
            "/thing-groups/updateThingGroupsForThing",
            put(members::update),
        )
        .route("/thing-groups/{name}/things", get(members::things_of))
        .route("/things/{id}/thing-groups", get(members::groups_of))
        .route("/billing-groups", any(no_billing))
        .route("/billing-groups/{*rest}", any(no_billing))
}

fn of_types_and_tags() -> Router {
    Router::new()
        .route("/thing-types", get(types::list))
        .route(
            "/thing-types/{name}",
            get(types::describe)
                .post(types::create)
                .patch(types::update)
                .delete(types::delete),
        )
        .route("/thing-types/{name}/deprecate", post(types::deprecate))
        .route("/tags", get(tags::list).post(tags::add))
        .route("/untag", post(tags::remove))
}

/// Nobody pays for things here.
async fn no_billing(_: Call) -> AwsError {
    AwsError::invalid("billing groups are not supported: use thing groups or tags")
}

fn of_policies() -> Router {
    Router::new()
        .route("/policies", get(policies::list))
        .route(
            "/policies/{name}",
            get(policies::get)
                .post(policies::create)
                .delete(policies::delete),
        )
        .route(
            "/policies/{name}/version",
            get(policy_versions::list).post(policy_versions::create),
        )
        .route(
            "/policies/{name}/version/{version}",
            get(policy_versions::get)
                .patch(policy_versions::choose)
                .delete(policy_versions::delete),
        )
        .route(
            "/target-policies/{name}",
            put(policy_targets::attach).post(policy_targets::detach),
        )
        .route(
            "/attached-policies/{target}",
            post(policy_targets::of_target),
        )
        .route("/policy-targets/{name}", post(policy_targets::targets))
        .route("/principal-policies", get(policy_targets::of_principal))
        .route(
            "/principal-policies/{name}",
            put(policy_targets::attach_to_principal).delete(policy_targets::detach_from_principal),
        )
        .route("/policy-principals", get(policy_targets::principals))
}

fn of_authorities() -> Router {
    Router::new()
        .route(
            "/registrationcode",
            get(authorities::code).delete(authorities::keep_code),
        )
        .route("/cacertificate", post(authority_registration::register))
        .route(
            "/cacertificate/{authority}",
            get(authorities::describe)
                .put(authorities::update)
                .delete(authorities::delete),
        )
        .route("/cacertificates", get(authorities::list))
        .route("/certificates-by-ca/{authority}", get(authorities::signed))
}
