//! Routes and authentication of the data plane (`iot-data`).
//!
//! A signed request passes the middleware of the control plane, and has the permissions of its API token. Other requests have the
//! policy of their certificate or authorizer. Each operation is authorized before any lookup, so an unauthorized caller cannot
//! learn whether a resource exists.

use std::{net::Ipv4Addr, sync::Arc};

use axum::{
    extract::{FromRequestParts, MatchedPath, Request, State},
    http::request::Parts,
    middleware::Next,
    response::Response,
};
use umbel_actors::caller::with_author;
use umbel_pki::sigv4::Signature;
use umbel_services::{
    Services,
    access::data_plane::{Credential, DataPlane},
    identity::Source,
};

use super::{
    call::Call,
    connections,
    error::{AwsError, Exception},
    publish, retained,
    rollouts::jobs_data::{self, JOB_PATH, JOBS_PATH},
    routes::{Route, routes},
    shadows,
};
use crate::server::{ClientAddress, Peer};

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/things/{id}/shadow" => shadows::get, InHandler;
        POST "/things/{id}/shadow" => shadows::update, InHandler, ("shadow", "change");
        DELETE "/things/{id}/shadow" => shadows::delete, InHandler, ("shadow", "delete");
        GET "/api/things/shadow/ListNamedShadowsForThing/{id}" => shadows::list_named, InHandler;
        POST "/topics/{*topic}" => publish::publish, InHandler, ("message", "publish");
        GET "/retainedMessage" => retained::list, InHandler;
        GET "/retainedMessage/{*topic}" => retained::get, InHandler;
        GET "/connections/{id}" => connections::get, InHandler;
        DELETE "/connections/{id}" => connections::delete, InHandler, ("client", "delete");
        GET "/connections/{id}/subscriptions" => connections::subscriptions, InHandler;
        POST "/connections/{id}/messages" => connections::send, InHandler, ("message", "publish");
    }
}

/// Lists the calls that a policy can allow.
pub(super) fn policy_routes() -> Vec<Route> {
    let jobs = routes! {
        ANY JOBS_PATH => jobs_data::handle_policy_request, InHandler, ("job", "change");
        ANY JOB_PATH => jobs_data::handle_policy_request, InHandler, ("job", "change");
    };
    routes().into_iter().chain(jobs).collect()
}

/// Serves the requests that a policy authorizes, and passes the others on.
pub(super) async fn route_policy_callers(
    State((services, route_table)): State<(Arc<Services>, Arc<[Route]>)>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, AwsError> {
    let chain = request
        .extensions()
        .get::<Peer>()
        .map_or_default(|peer| Arc::clone(&peer.certificates));
    let signature = Signature::read(request.headers());
    // boto3 also signs when it has a certificate. The job paths belong to both planes.
    let is_policy_caller = if [JOBS_PATH, JOB_PATH].contains(&path.as_str()) {
        !chain.is_empty() && !matches!(signature, Ok(Some(signed)) if !signed.is_for_jobs_data)
    } else {
        !chain.is_empty() || matches!(signature, Ok(None))
    };
    if !is_policy_caller || !route_table.iter().any(|route| route.path == path.as_str()) {
        return Ok(next.run(request).await);
    }

    let (mut parts, body) = request.into_parts();
    let address = parts.extensions.get().map_or_else(
        || Ipv4Addr::UNSPECIFIED.into(),
        |ClientAddress(address)| *address,
    );
    let caller = services
        .identity
        .identify_for_aws(
            Source {
                address,
                chain: &chain,
            },
            &parts,
        )
        .await?;
    let caller = caller.ok_or_else(|| AwsError::new(Exception::Forbidden, "Forbidden"))?;

    let author = caller.author();
    let data_plane = DataPlane::new(services, Credential::Policy(caller));
    parts.extensions.insert(DataCaller(data_plane));

    let route = route_table
        .iter()
        .find(|route| route.path == path.as_str() && route.accepts(&parts.method));
    let route =
        route.ok_or_else(|| AwsError::new(Exception::MethodNotAllowed, "Method not allowed"))?;
    Ok(with_author(author, (route.handler)(Request::from_parts(parts, body))).await)
}

#[derive(Clone)]
pub(crate) struct DataCaller(pub(super) DataPlane);

impl<S: Send + Sync> FromRequestParts<S> for DataCaller {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AwsError> {
        if let Some(caller) = parts.extensions.remove() {
            return Ok(caller);
        }
        let call = Call::from_request_parts(parts, state).await?;
        let credential = Credential::Token(call.principal);
        Ok(Self(DataPlane::new(call.services, credential)))
    }
}
