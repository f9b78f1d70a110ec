//! The AWS `IoT` control plane, which `boto3.client("iot")` and `aws iot …` call.
//!
//! A caller signs requests with an API token and has that token's permissions ([`call`]). Each
//! operation is a small handler over the registry, the certificates and the catalog. AWS-specific
//! rules are next to the operation that needs them.

use std::sync::Arc;

use axum::{Router, middleware};
use tokio::sync::watch;
use umbel_services::{Services, access::RateLimiter, users::Gatekeeper};

use super::{
    call::{self, SigV4Authenticator},
    certificates, data, endpoint, event_configurations, groups, index, policies, provisioning,
    rollouts,
    routes::{self, Route},
    rules, tags, thing_types, things,
};
use crate::{
    audit::{self, Audit},
    limits::Limits,
    server::policy::PolicyTable,
};

/// Dependencies of the control plane in addition to the services.
pub struct Control {
    /// Resolves signing tokens.
    pub gatekeeper: Arc<dyn Gatekeeper>,
    /// Rate limit per caller.
    pub requests_per_minute: u32,
    /// Becomes true when the server stops.
    pub stop: watch::Receiver<bool>,
}

impl Control {
    pub(super) fn router(
        self,
        services: Arc<Services>,
        limits: &Limits,
        policies: &mut PolicyTable,
    ) -> Router {
        let audit = Audit::start(Arc::clone(&services), limits, self.stop);
        let authenticator = Arc::new(SigV4Authenticator {
            gatekeeper: self.gatekeeper,
            rate_limiter: RateLimiter::new(self.requests_per_minute),
            services,
        });
        routes::router(table(), policies)
            .route_layer(middleware::from_fn(call::authorize))
            .route_layer(middleware::from_fn_with_state(audit, audit::record))
            .route_layer(middleware::from_fn_with_state(
                authenticator,
                call::authenticate,
            ))
    }
}

/// Lists the calls of all features.
pub(super) fn table() -> Vec<Route> {
    let route_groups = [
        certificates::routes(),
        certificates::ca_registration::routes(),
        certificates::cas::routes(),
        certificates::principals::routes(),
        data::routes(),
        endpoint::routes(),
        event_configurations::routes(),
        groups::routes(),
        groups::members::routes(),
        index::routes(),
        index::aggregations::routes(),
        policies::routes(),
        policies::targets::routes(),
        policies::versions::routes(),
        provisioning::routes(),
        provisioning::claim::routes(),
        provisioning::register::routes(),
        provisioning::versions::routes(),
        rollouts::command_executions::routes(),
        rollouts::commands::routes(),
        rollouts::job_executions::routes(),
        rollouts::jobs::routes(),
        rules::routes(),
        tags::routes(),
        thing_types::routes(),
        things::routes(),
    ];
    route_groups.into_iter().flatten().collect()
}
