//! Sessions: where people are logged in, and the way to end that, for themselves and for administrators.

use axum::{Extension, Json, extract::State, http::StatusCode, response::Response};
use serde::Deserialize;
use umbel_core::ids::Name;
use umbel_services::{
    access::{Principal, Proof},
    users::SessionView,
};

use super::model::{LoginSession, LoginSessions, UserSessions};
use crate::{
    api::{
        Context,
        input::{Paging, Parameters, Segments},
        openapi::problems::{Always, OnLogin, OnOne},
    },
    problem::Problem,
};

/// The path of a session.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct SessionPath {
    /// The public ID of the session.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    id: Name,
}

/// List your login sessions.
#[umbel_macros::route(
    get,
    path = "/api/v1/sessions",
    permission = Authenticated,
    operation_id = "listSessions",
    tag = "people",
    responses((status = 200, description = "The caller's sessions", body = LoginSessions), Always)
)]
pub(crate) async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
) -> Json<LoginSessions> {
    let sessions = own(&context, &principal);
    let items = sessions.iter().map(|session| shown(session, &principal));
    Json(LoginSessions {
        items: items.collect(),
    })
}

/// End one of your login sessions.
///
/// Takes effect on all nodes almost immediately.
#[umbel_macros::route(
    delete,
    path = "/api/v1/sessions/{id}",
    permission = Authenticated,
    audit = ("session", "delete"),
    operation_id = "endSession",
    tag = "people",
    params(SessionPath),
    responses((status = 204, description = "The session has ended"), OnLogin)
)]
pub(crate) async fn end(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    Segments(SessionPath { id }): Segments<SessionPath>,
) -> Result<StatusCode, Problem> {
    let own = own(&context, &principal);
    let is_own = own.iter().any(|session| session.id == id);
    if is_own && context.gatekeeper.end_session(&id).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Problem::not_found("session", id.as_str()))
    }
}

/// Session filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Whose {
    /// Only sessions of this user.
    #[param(min_length = 1, max_length = 128, example = "anna")]
    user: Option<String>,
}

/// List the login sessions of all users.
///
/// Sorted by session ID.
#[umbel_macros::route(
    get,
    path = "/api/v1/user-sessions",
    permission = Scoped(Catalog(Kind::Session), Read),
    operation_id = "listUserSessions",
    tag = "people",
    params(Whose, Paging),
    responses(
        (status = 200, description = "A page of sessions", body = UserSessions,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        Always
    )
)]
pub(crate) async fn list_all(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let limit = parameters.limit()?;
    let after = parameters.after(|key| Name::parse(key).ok())?;
    let query: Whose = parameters.parse()?;
    let user = query.user.as_deref();
    if user.is_some_and(|user| Name::parse(user).is_err()) {
        let detail = "`user` is not a valid user name";
        return Err(Problem::invalid("query:user", "pattern", detail));
    }
    let mut sessions = context.gatekeeper.sessions(user);
    sessions.retain(|session| after.as_ref().is_none_or(|after| session.id > *after));
    let is_more = sessions.len() > limit;
    sessions.truncate(limit);
    let items = sessions.iter().map(|session| shown(session, &principal));
    let items = items.collect();
    let last = sessions.last().filter(|_| is_more);
    let last = last.map(|session| session.id.as_str());
    Ok(parameters.page(last, |next| UserSessions { items, next }))
}

/// End a login session of any user.
///
/// Takes effect within a second on all nodes and for open event streams.
#[umbel_macros::route(
    delete,
    path = "/api/v1/user-sessions/{id}",
    permission = Scoped(Catalog(Kind::Session), Delete),
    audit = ("session", "delete"),
    operation_id = "endUserSession",
    tag = "people",
    params(SessionPath),
    responses((status = 204, description = "The session has ended"), OnOne)
)]
pub(crate) async fn end_any(
    State(context): State<Context>,
    Segments(SessionPath { id }): Segments<SessionPath>,
) -> Result<StatusCode, Problem> {
    if context.gatekeeper.end_session(&id).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Problem::not_found("session", id.as_str()))
    }
}

fn shown(session: &SessionView, principal: &Principal) -> LoginSession {
    let is_this = principal.by == Proof::Session(session.id.clone());
    LoginSession::new(session, is_this)
}

/// The sessions of whoever asks from one.
fn own(context: &Context, principal: &Principal) -> Vec<SessionView> {
    match principal.by {
        Proof::Session(_) => context.gatekeeper.sessions(Some(&principal.name)),
        Proof::Token(_) | Proof::Certificate(_) | Proof::Local | Proof::Nothing => Vec::new(),
    }
}
