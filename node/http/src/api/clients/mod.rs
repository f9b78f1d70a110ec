//! Endpoints for MQTT sessions, connected or offline.

pub(crate) mod model;

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use umbel_core::{
    ids::ClientId,
    json::{Json as Value, JsonObject},
};
use umbel_mqtt::broker::Kick;
use umbel_services::{access::Scope, clients::Client};

use self::model::{Clients, Subscriptions};
use super::{
    Context,
    input::{ClientPath, Paging, Parameters, PathParams},
    openapi::problems::{CommonErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::{audit::Change, problem::Problem};

const CLIENT: &str = "connected client";

pub(super) fn routes() -> Vec<Route> {
    routes![list, get, subscriptions, kick]
}

/// List MQTT clients.
///
/// Sorted by ID. A page can have fewer than `limit` items and still have a `next` cursor.
#[umbel_macros::route(
    get,
    path = "/api/v1/clients",
    permission = Scoped(Clients, Read),
    open_to_network,
    operation_id = "listClients",
    tag = "clients",
    params(("prefix" = Option<String>, Query, min_length = 1, max_length = 128, description = "Only clients whose ID starts with this text"), Paging),
    responses(
        (status = 200, description = "A page of clients", body = Clients,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let after = parameters.parse_cursor(|key| ClientId::parse(key).ok())?;
    let services = &context.services;
    let limit = parameters.limit()?;
    let prefix = parameters.text("prefix")?.unwrap_or_default();
    let page = services.clients.list(&scope, &prefix, after, limit).await?;

    let next = page.next.as_ref().map(ClientId::as_str);
    let missing_shards: Vec<_> = page.missing_shards.iter().map(|shard| shard.0).collect();
    let items = page.clients;
    Ok(parameters.page(next, |next| Clients {
        items,
        next,
        missing_shards,
    }))
}

/// List the subscriptions of an MQTT client.
#[umbel_macros::route(
    get,
    path = "/api/v1/clients/{id}/subscriptions",
    permission = Device(Clients, Read),
    operation_id = "listClientSubscriptions",
    tag = "clients",
    params(ClientPath),
    responses((status = 200, description = "The subscriptions", body = Subscriptions), ResourceErrors)
)]
pub(super) async fn subscriptions(
    State(context): State<Context>,
    PathParams(path): PathParams<ClientPath>,
) -> Result<Json<Subscriptions>, Problem> {
    let id = path.client(CLIENT)?;
    let Some(subscriptions) = context.services.clients.subscriptions(&id).await else {
        // Fails if the session's shard is unavailable: the session may exist.
        context.services.clients.get(&id).await?;
        return Err(Problem::not_found("MQTT session", id.as_str()));
    };
    Ok(Json(Subscriptions {
        items: subscriptions.into_iter().map(Into::into).collect(),
    }))
}

/// Get an MQTT client.
#[umbel_macros::route(
    get,
    path = "/api/v1/clients/{id}",
    permission = Device(Clients, Read),
    open_to_network,
    operation_id = "getClient",
    tag = "clients",
    params(ClientPath),
    responses((status = 200, description = "The client", body = Client), ResourceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(path): PathParams<ClientPath>,
) -> Result<Json<Client>, Problem> {
    let id = path.client(CLIENT)?;
    context
        .services
        .clients
        .get(&id)
        .await?
        .map(Json)
        .ok_or_else(|| client_not_found(&id))
}

/// Disconnect an MQTT client.
///
/// Umbel keeps the session unless you set `clean_session`, and publishes the will unless you set `prevent_will`. The client can
/// reconnect.
#[umbel_macros::route(
    delete,
    path = "/api/v1/clients/{id}",
    permission = Device(Clients, Delete),
    audit = ("client", "disconnect"),
    open_to_network,
    operation_id = "kickClient",
    tag = "clients",
    params(
        ClientPath,
        ("clean_session" = Option<bool>, Query, description = "Also delete the session, even if the client is offline"),
        ("prevent_will" = Option<bool>, Query, description = "Do not publish the will")
    ),
    responses((status = 204, description = "The client was disconnected"), ResourceErrors)
)]
pub(super) async fn kick(
    State(context): State<Context>,
    PathParams(path): PathParams<ClientPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let id = path.client(CLIENT)?;
    parameters.reject_repeats()?;
    let options = Kick {
        clean_session: parameters.flag("clean_session")?,
        prevent_will: parameters.flag("prevent_will")?,
    };

    if context.services.clients.disconnect(&id, options).await? {
        let flags = [
            ("clean_session", options.clean_session),
            ("prevent_will", options.prevent_will),
        ];
        let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
        let flags: JsonObject = flags
            .map(|(name, is_set)| (name.into(), Value::Bool(is_set)))
            .collect();
        Ok((StatusCode::NO_CONTENT, Extension(Change::created(&flags))).into_response())
    } else {
        Err(client_not_found(&id))
    }
}

fn client_not_found(id: &ClientId) -> Problem {
    Problem::not_found(CLIENT, id.as_str())
}
