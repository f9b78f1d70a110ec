//! Clients: MQTT sessions, connected or waiting.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use umbel_core::{
    ids::ClientId,
    json::{Json as Value, Members},
};
use umbel_mqtt::broker::Kick;

use super::{
    Context,
    docs::{Always, OnOne},
    input::{ClientPath, Paging, Parameters, Segments},
};
use crate::{
    audit::Change,
    guard::Scope,
    model::{Client, Clients},
    problem::Problem,
};

const CLIENT: &str = "connected client";

/// List MQTT clients.
///
/// Sorted by ID. A page can have fewer than `limit` items and still have a `next` cursor.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    operation_id = "listClients",
    tag = "clients",
    params(Paging),
    responses(
        (status = 200, description = "A page of clients", body = Clients,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        Always
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.only(&["limit", "cursor"], &[])?;
    let after = parameters.after(|key| ClientId::parse(key).ok())?;
    let page = context.backend.clients(after, parameters.limit()?).await;
    let next = page.next.as_ref().map(ClientId::as_str);
    let missing_shards: Vec<_> = page.missing.iter().map(|shard| shard.0).collect();
    let backend = context.backend.as_ref();
    let items = scope.only(backend, page.clients, |client| &client.id);
    let items = items.await;
    Ok(parameters.page(next, |next| Clients {
        items,
        next,
        missing_shards,
    }))
}

/// Get an MQTT client.
#[utoipa::path(
    get,
    path = "/api/v1/clients/{id}",
    operation_id = "getClient",
    tag = "clients",
    params(ClientPath),
    responses((status = 200, description = "The client", body = Client), OnOne)
)]
pub(super) async fn get(
    State(context): State<Context>,
    Segments(path): Segments<ClientPath>,
) -> Result<Json<Client>, Problem> {
    let id = path.client(CLIENT)?;
    context
        .backend
        .client(&id)
        .await?
        .map(Json)
        .ok_or_else(|| unknown(&id))
}

/// Disconnect an MQTT client.
///
/// Umbel keeps the session unless you set `clean_session`, and publishes the will unless you set `prevent_will`. The client can
/// reconnect.
#[utoipa::path(
    delete,
    path = "/api/v1/clients/{id}",
    operation_id = "kickClient",
    tag = "clients",
    params(
        ClientPath,
        ("clean_session" = Option<bool>, Query, description = "Also delete the session"),
        ("prevent_will" = Option<bool>, Query, description = "Do not publish the will")
    ),
    responses((status = 204, description = "The client was disconnected"), OnOne)
)]
pub(super) async fn kick(
    State(context): State<Context>,
    Segments(path): Segments<ClientPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let id = path.client(CLIENT)?;
    parameters.only(&["clean_session", "prevent_will"], &[])?;
    let how = Kick {
        clean_session: parameters.flag("clean_session")?,
        prevent_will: parameters.flag("prevent_will")?,
    };
    if context.backend.kick(&id, how).await {
        let said = [
            ("clean_session", how.clean_session),
            ("prevent_will", how.prevent_will),
        ];
        let said = said.into_iter().filter(|(_, is_so)| *is_so);
        let said: Members = said
            .map(|(name, is_so)| (name.into(), Value::Bool(is_so)))
            .collect();
        Ok((StatusCode::NO_CONTENT, Extension(Change::created(&said))).into_response())
    } else {
        Err(unknown(&id))
    }
}

fn unknown(id: &ClientId) -> Problem {
    Problem::not_found(CLIENT, id.as_str())
}
