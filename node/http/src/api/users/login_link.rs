//! Lists the login methods, and handles login links.

use axum::{Extension, Json, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_services::users::{LinkLogin, Secret};
use utoipa::ToSchema;

use super::{
    login::{session_response, user_agent},
    model::Me,
};
use crate::{
    api::{
        Context, body,
        openapi::problems::{CommonErrors, LoginErrors},
    },
    problem::Problem,
    server::ClientAddress,
};

/// The login methods that are available in addition to passwords.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoginMethods {
    /// Whether `/api/v1/login/oidc` redirects to an identity provider.
    oidc: bool,
}

/// The code of a login link.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoginCode {
    /// The text after `#code=` in the link.
    #[schema(format = Password)]
    code: String,
}

/// List the available login methods.
#[umbel_macros::route(
    get,
    path = "/api/v1/login",
    permission = Public,
    end_user,
    operation_id = "getLoginMethods",
    tag = "people",
    security(()),
    responses((status = 200, description = "The login methods", body = LoginMethods), CommonErrors)
)]
pub(crate) async fn methods(State(context): State<Context>) -> Json<LoginMethods> {
    let oidc = context.gatekeeper.has_provider();
    Json(LoginMethods { oidc })
}

/// Log in with the link that `umbel dev` prints.
///
/// A link works once, within one hour, and only on the node that it names.
#[umbel_macros::route(
    post,
    path = "/api/v1/login/link",
    permission = Public,
    audit = ("session", "create"),
    operation_id = "loginByLink",
    tag = "people",
    security(()),
    request_body = LoginCode,
    responses(
        (status = 200, description = "Logged in", body = Me,
            headers(("Set-Cookie" = String, description = "The session cookie `__Host-umbel`"))),
        LoginErrors
    )
)]
pub(crate) async fn login(
    State(context): State<Context>,
    Extension(ClientAddress(address)): Extension<ClientAddress>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let LoginCode { code } = body::parse_body(&headers, &body)?;
    let login = LinkLogin {
        code: Secret::new(code),
        address,
        user_agent: user_agent(&headers),
    };
    let new_session = context.gatekeeper.login_by_link(login).await?;
    Ok(session_response(
        &context,
        &new_session,
        Json(Me::from_session(&new_session.session)),
    ))
}
