//! Lists and ends login sessions, for their owners and for administrators.

use axum::{Extension, Json, extract::State, http::StatusCode, response::Response};
use serde::Deserialize;
use umbel_core::ids::Name;
use umbel_services::{
    access::{AuthMethod, Principal},
    users::SessionView,
};

use super::model::{LoginSession, LoginSessions, UserSessions};
use crate::{
    api::{
        Context,
        input::{Paging, Parameters, PathParams},
        openapi::problems::{CommonErrors, LoginErrors, ResourceErrors},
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
    responses((status = 200, description = "The caller's sessions", body = LoginSessions), CommonErrors)
)]
pub(crate) async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
) -> Json<LoginSessions> {
    let sessions = own_sessions(&context, &principal);
    let items = sessions
        .iter()
        .map(|session| to_login_session(session, &principal));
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
    responses((status = 204, description = "The session has ended"), LoginErrors)
)]
pub(crate) async fn end(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(SessionPath { id }): PathParams<SessionPath>,
) -> Result<StatusCode, Problem> {
    let sessions = own_sessions(&context, &principal);
    let is_own = sessions.iter().any(|session| session.id == id);
    if is_own && context.gatekeeper.end_session(&id).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Problem::not_found("session", id.as_str()))
    }
}

/// Session filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct UserFilterParams {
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
    params(UserFilterParams, Paging),
    responses(
        (status = 200, description = "A page of sessions", body = UserSessions,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(crate) async fn list_all(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let limit = parameters.limit()?;
    let after = parameters.parse_cursor(|key| Name::parse(key).ok())?;
    let query: UserFilterParams = parameters.parse()?;
    let user = query.user.as_deref();
    if user.is_some_and(|user| Name::parse(user).is_err()) {
        let detail = "`user` is not a valid user name";
        return Err(Problem::invalid("query:user", "pattern", detail));
    }

    let mut sessions = context.gatekeeper.sessions(user);
    sessions.retain(|session| after.as_ref().is_none_or(|after| session.id > *after));
    let has_more = sessions.len() > limit;
    sessions.truncate(limit);

    let items = sessions
        .iter()
        .map(|session| to_login_session(session, &principal));
    let items = items.collect();
    let cursor = sessions.last().filter(|_| has_more);
    let cursor = cursor.map(|session| session.id.as_str());
    Ok(parameters.page(cursor, |next| UserSessions { items, next }))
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
    responses((status = 204, description = "The session has ended"), ResourceErrors)
)]
pub(crate) async fn end_any(
    State(context): State<Context>,
    PathParams(SessionPath { id }): PathParams<SessionPath>,
) -> Result<StatusCode, Problem> {
    if context.gatekeeper.end_session(&id).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Problem::not_found("session", id.as_str()))
    }
}

fn to_login_session(session: &SessionView, principal: &Principal) -> LoginSession {
    let is_current = principal.auth_method == AuthMethod::Session(session.id.clone());
    LoginSession::new(session, is_current)
}

/// Returns the caller's sessions, if the caller authenticated with a session.
fn own_sessions(context: &Context, principal: &Principal) -> Vec<SessionView> {
    match principal.auth_method {
        AuthMethod::Session(_) => context.gatekeeper.sessions(Some(&principal.name)),
        AuthMethod::Jwt(_)
        | AuthMethod::Token(_)
        | AuthMethod::Certificate(_)
        | AuthMethod::Local
        | AuthMethod::Anonymous => Vec::new(),
    }
}
