//! Login, logout and the current user.

use axum::{
    Extension, Json,
    extract::State,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use umbel_core::{
    catalog::{Conditions, Kind as ResourceKind},
    ids::Name,
};
use umbel_services::{
    access::{AuthMethod, Principal},
    users::{AuthenticationError, Login, NewSession, PasswordChange, Secret},
};
use utoipa::ToSchema;

use super::model::Me;
use crate::{
    api::{
        Context, body, catalog,
        openapi::problems::{CommonErrors, LoginErrors, WriteErrors},
    },
    auth::{AuthContext, Cookie},
    limits::AGENT_CHARS_MAX,
    problem::{Kind, Problem},
    server::ClientAddress,
};

/// Login credentials.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credentials {
    /// The user name.
    #[schema(example = "anna")]
    name: String,
    /// The password.
    #[schema(format = Password)]
    password: String,
}

/// A password change.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Passwords {
    /// The current password.
    #[schema(format = Password)]
    present: String,
    /// The new password.
    #[schema(format = Password)]
    next: String,
}

/// Log in with a password.
///
/// Starts a session and sets its cookie, which authenticates later requests. A request that changes something must also send
/// `csrf` in the `X-CSRF-Token` header. After failed attempts, the account and the client address must wait, longer each time.
#[umbel_macros::route(
    post,
    path = "/api/v1/login",
    permission = Public,
    end_user,
    audit = ("session", "create"),
    operation_id = "login",
    tag = "people",
    security(()),
    request_body = Credentials,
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
    let Credentials { name, password } = body::parse_body(&headers, &body)?;
    let login = Login {
        name: name.clone(),
        password: Secret::new(password),
        address,
        user_agent: user_agent(&headers),
    };

    let new_session = match context.gatekeeper.login(login).await {
        Ok(new_session) => new_session,
        Err(error) => {
            let mut response = Problem::from(error).into_response();
            response
                .extensions_mut()
                .extend(claimed_principal(&context, &name));
            return Ok(response);
        },
    };
    Ok(session_response(
        &context,
        &new_session,
        Json(Me::from_session(&new_session.session)),
    ))
}

/// Adds the session cookie to a response, and the principal for the audit log.
pub(crate) fn session_response(
    context: &Context,
    new_session: &NewSession,
    body: impl IntoResponse,
) -> Response {
    let mut response = body.into_response();
    let cookie = Cookie::set(new_session, context.services.clock.wall());
    let cookie = cookie.map(|cookie| (header::SET_COOKIE, cookie));
    response.headers_mut().extend(cookie);
    let principal = new_session.session.principal.clone();
    response.extensions_mut().insert(principal);
    response
}

/// Returns the principal to audit for a failed login. An unknown name is omitted, because it may be
/// a password typed into the wrong field.
fn claimed_principal(context: &Context, name: &str) -> Extensions {
    let mut is_known = false;
    if let Ok(name) = Name::parse(name) {
        context.services.catalog.read(|catalog| {
            is_known = catalog.get(ResourceKind::User, &name).is_some();
        });
    }
    let mut extensions = Extensions::new();
    if is_known {
        extensions.insert(Principal::with_unverified_name(name));
    }
    extensions
}

/// Returns the truncated user agent.
pub(crate) fn user_agent(headers: &HeaderMap) -> Option<String> {
    let agent = headers.get(header::USER_AGENT)?.to_str().ok()?;
    Some(agent.chars().take(AGENT_CHARS_MAX).collect())
}

/// Log out.
///
/// Ends the session of this request. Other credentials, such as API tokens, remain valid.
#[umbel_macros::route(
    post,
    path = "/api/v1/logout",
    permission = Authenticated,
    end_user,
    audit = ("session", "delete"),
    operation_id = "logout",
    tag = "people",
    responses((status = 204, description = "The session has ended on all nodes"), LoginErrors)
)]
pub(crate) async fn logout(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
) -> Result<(StatusCode, [(HeaderName, HeaderValue); 1]), Problem> {
    if let AuthMethod::Session(id) = &auth.principal.auth_method {
        context.gatekeeper.end_session(id).await?;
    }
    let cookie = [(header::SET_COOKIE, Cookie::clear())];
    Ok((StatusCode::NO_CONTENT, cookie))
}

/// Get the caller's identity, authentication method and permissions.
#[umbel_macros::route(
    get,
    path = "/api/v1/me",
    permission = Authenticated,
    end_user,
    diagnostic,
    operation_id = "getMe",
    tag = "people",
    responses((status = 200, description = "The caller", body = Me), CommonErrors)
)]
pub(crate) async fn me(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
) -> Json<Me> {
    let mut identity = Me::new(&auth.principal, auth.csrf.as_deref(), auth.expires_at);
    if auth.principal.auth_method == AuthMethod::Local {
        let key_file = context.gatekeeper.key_file();
        identity.key_file = key_file.and_then(|key_file| Some(key_file.to_str()?.to_owned()));
    }
    Json(identity)
}

/// Change your password.
///
/// Ends your other sessions.
#[umbel_macros::route(
    put,
    path = "/api/v1/me/password",
    permission = Authenticated,
    end_user,
    audit = ("password", "change"),
    operation_id = "changePassword",
    tag = "people",
    request_body = Passwords,
    responses((status = 204, description = "The password was changed"), WriteErrors)
)]
pub(crate) async fn change_password(
    State(context): State<Context>,
    Extension(ClientAddress(address)): Extension<ClientAddress>,
    Extension(auth): Extension<AuthContext>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<StatusCode, Problem> {
    let Passwords {
        present: current_password,
        next: new_password,
    } = body::parse_body(&headers, &body)?;
    if !matches!(auth.principal.auth_method, AuthMethod::Session(_)) {
        let detail = "only a user who logged in with a password can change it here; otherwise see `umbel user`";
        return Err(Problem::new(Kind::Forbidden).with_detail(detail));
    }

    let change = PasswordChange {
        principal: auth.principal,
        current_password: Secret::new(current_password),
        new_password: Secret::new(new_password),
        address,
    };
    context.gatekeeper.change_password(change).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<AuthenticationError> for Problem {
    fn from(error: AuthenticationError) -> Self {
        let detail = error.to_string();
        match error {
            AuthenticationError::Unauthenticated(_) => {
                Self::new(Kind::Unauthorized).with_detail(detail)
            },
            AuthenticationError::Throttled(retry_after) => Self::new(Kind::TooManyRequests)
                .with_detail(detail)
                .retry_after(retry_after),
            AuthenticationError::LoginForbidden { .. } => {
                Self::new(Kind::Forbidden).with_detail(detail)
            },
            AuthenticationError::Provider(_) => {
                Self::new(Kind::IdentityProvider).with_detail(detail)
            },
            AuthenticationError::NoProvider => Self::new(Kind::NotFound).with_detail(detail),
            AuthenticationError::Undecided(_) => Self::new(Kind::Overloaded).with_detail(detail),
            AuthenticationError::Invalid(invalid) => {
                Self::invalid(format!("#{}", invalid.pointer), "invalid", invalid.detail)
            },
            AuthenticationError::Catalog(cause) => catalog::problem(cause, &Conditions::default()),
        }
    }
}
