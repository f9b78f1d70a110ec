//! The control plane of AWS `IoT`: what `boto3.client("iot")` and `aws iot …` call.
//!
//! Whoever asks signs with a token of the catalog and may do what that token may ([`call`]). Each call is a small handler over
//! the registry of devices, their certificates and the catalog; rules that only AWS has stand beside the call that needs them.

use std::sync::Arc;

use axum::{
    Router, middleware,
    routing::{any, get, post, put},
};
use tokio::sync::watch;
use umbel_services::{Services, access::Rates, users::Gatekeeper};

use super::{
    call::{Call, Door},
    error::AwsError,
    groups::members,
};
use crate::{
    audit::{self, Audit},
    limits::Limits,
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
    pub(super) fn router(self, services: Arc<Services>, limits: &Limits) -> Router {
        let audit = Audit::start(Arc::clone(&services), limits, self.stop);
        let door = Arc::new(Door {
            gatekeeper: self.gatekeeper,
            rates: Rates::new(self.requests_per_minute),
            services,
        });
        Router::new()
            .route("/endpoint", get(super::endpoint::describe))
            .route("/things", get(super::things::list))
            .route(
                "/things/{id}",
                get(super::things::describe)
                    .post(super::things::create)
                    .patch(super::things::update)
                    .delete(super::things::delete),
            )
            .route(
                "/event-configurations",
                get(super::event_configurations::describe)
                    .patch(super::event_configurations::update),
            )
            .merge(of_certificates())
            .merge(of_the_index())
            .merge(of_groups())
            .merge(of_types_and_tags())
            .merge(of_policies())
            .merge(super::provisioning::routes())
            .merge(of_authorities())
            .merge(super::rollouts::jobs::routes())
            .merge(super::rollouts::commands::routes())
            .route_layer(middleware::from_fn(super::call::only_known))
            .route_layer(middleware::from_fn_with_state(audit, audit::record))
            .route_layer(middleware::from_fn_with_state(door, super::call::recognise))
    }
}

fn of_the_index() -> Router {
    Router::new()
        .route(
            "/things/{id}/connectivity-data",
            post(super::index::connectivity),
        )
        .route("/indices", get(super::index::list))
        .route("/indices/{name}", get(super::index::describe))
        .route("/indices/search", post(super::index::search))
        .route(
            "/indices/statistics",
            post(super::index::aggregations::statistics),
        )
        .route(
            "/indices/cardinality",
            post(super::index::aggregations::cardinality),
        )
        .route(
            "/indices/percentiles",
            post(super::index::aggregations::percentiles),
        )
        .route(
            "/indices/buckets",
            post(super::index::aggregations::buckets),
        )
        .route(
            "/indexing/config",
            get(super::index::configuration).post(super::index::configure),
        )
}

fn of_certificates() -> Router {
    Router::new()
        .route(
            "/keys-and-certificate",
            post(super::certificates::create_with_keys),
        )
        .route(
            "/certificates",
            get(super::certificates::list).post(super::certificates::create_from_request),
        )
        .route("/certificate/register", post(super::certificates::register))
        .route(
            "/certificate/register-no-ca",
            post(super::certificates::register),
        )
        .route(
            "/certificates/{id}",
            get(super::certificates::describe)
                .put(super::certificates::update)
                .delete(super::certificates::delete),
        )
        .route(
            "/things/{id}/principals",
            get(super::certificates::principals::of_thing)
                .put(super::certificates::principals::attach)
                .delete(super::certificates::principals::detach),
        )
        .route(
            "/principals/things",
            get(super::certificates::principals::things_of),
        )
        .route(
            "/principals/things-v2",
            get(super::certificates::principals::things_of_v2),
        )
        .route(
            "/things/{id}/principals-v2",
            get(super::certificates::principals::of_thing_v2),
        )
}

fn of_groups() -> Router {
    Router::new()
        .route("/thing-groups", get(super::groups::list))
        .route(
            "/thing-groups/{name}",
            get(super::groups::describe)
                .post(super::groups::create)
                .patch(super::groups::update)
                .delete(super::groups::delete),
        )
        .route(
            "/dynamic-thing-groups/{name}",
            post(super::groups::create_dynamic)
                .patch(super::groups::update_dynamic)
                .delete(super::groups::delete_dynamic),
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
        .route("/thing-types", get(super::thing_types::list))
        .route(
            "/thing-types/{name}",
            get(super::thing_types::describe)
                .post(super::thing_types::create)
                .patch(super::thing_types::update)
                .delete(super::thing_types::delete),
        )
        .route(
            "/thing-types/{name}/deprecate",
            post(super::thing_types::deprecate),
        )
        .route("/tags", get(super::tags::list).post(super::tags::add))
        .route("/untag", post(super::tags::remove))
}

/// Nobody pays for things here.
async fn no_billing(_: Call) -> AwsError {
    AwsError::invalid("billing groups are not supported: use thing groups or tags")
}

fn of_policies() -> Router {
    Router::new()
        .route("/policies", get(super::policies::list))
        .route(
            "/policies/{name}",
            get(super::policies::get)
                .post(super::policies::create)
                .delete(super::policies::delete),
        )
        .route(
            "/policies/{name}/version",
            get(super::policies::versions::list).post(super::policies::versions::create),
        )
        .route(
            "/policies/{name}/version/{version}",
            get(super::policies::versions::get)
                .patch(super::policies::versions::choose)
                .delete(super::policies::versions::delete),
        )
        .route(
            "/target-policies/{name}",
            put(super::policies::targets::attach).post(super::policies::targets::detach),
        )
        .route(
            "/attached-policies/{target}",
            post(super::policies::targets::of_target),
        )
        .route(
            "/policy-targets/{name}",
            post(super::policies::targets::targets),
        )
        .route(
            "/principal-policies",
            get(super::policies::targets::of_principal),
        )
        .route(
            "/principal-policies/{name}",
            put(super::policies::targets::attach_to_principal)
                .delete(super::policies::targets::detach_from_principal),
        )
        .route(
            "/policy-principals",
            get(super::policies::targets::principals),
        )
}

fn of_authorities() -> Router {
    Router::new()
        .route(
            "/registrationcode",
            get(super::certificates::cas::code).delete(super::certificates::cas::keep_code),
        )
        .route(
            "/cacertificate",
            post(super::certificates::ca_registration::register),
        )
        .route(
            "/cacertificate/{authority}",
            get(super::certificates::cas::describe)
                .put(super::certificates::cas::update)
                .delete(super::certificates::cas::delete),
        )
        .route("/cacertificates", get(super::certificates::cas::list))
        .route(
            "/certificates-by-ca/{authority}",
            get(super::certificates::cas::signed),
        )
}
