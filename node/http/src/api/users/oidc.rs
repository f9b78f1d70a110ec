//! Login through an identity provider (OpenID Connect).

use axum::{
    Extension,
    extract::State,
    http::{Extensions, HeaderMap, HeaderValue, StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use umbel_core::{
    catalog::Kind as ResourceKind,
    ids::Name,
    json::{Json as Value, JsonObject},
    users::User,
};
use umbel_services::{
    access::Principal,
    users::{AuthenticationError, Callback, Secret},
};

use super::login::{session_response, user_agent};
use crate::{
    api::{Context, input::Parameters, openapi::problems::OidcErrors},
    audit::Change,
    auth::{LoginCookie, is_local_path},
    problem::{Kind, Problem},
    server::ClientAddress,
};

/// Default redirect target after login.
const DEFAULT_RETURN_PATH: &str = "/api/v1/me";

/// The redirect target after a login.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AuthorizeParams {
    /// The path on this server to open after the login.
    #[param(pattern = "^/", default = "/api/v1/me")]
    return_to: Option<String>,
}

/// The callback parameters from the identity provider. Other parameters are allowed.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct CallbackParams {
    /// The authorization code.
    code: Option<String>,
    /// Identifies the login attempt.
    state: Option<String>,
    /// The error code, if the provider returned no authorization code.
    error: Option<String>,
    /// A description of the error.
    error_description: Option<String>,
}

/// Start an OpenID Connect login.
///
/// Redirects the browser to the identity provider.
#[umbel_macros::route(
    get,
    path = "/api/v1/login/oidc",
    permission = Public,
    operation_id = "authorize",
    tag = "people",
    security(()),
    params(AuthorizeParams),
    responses(
        (status = 303, description = "A redirect to the identity provider",
            headers(("Location" = String, description = "The provider's login page"))),
        OidcErrors
    )
)]
pub(crate) async fn authorize(
    State(context): State<Context>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let query: AuthorizeParams = parameters.parse()?;
    let return_path = query.return_to.as_deref().unwrap_or(DEFAULT_RETURN_PATH);
    if !is_local_path(return_path) {
        let detail = "must be a path of this server, such as /devices";
        return Err(Problem::invalid("query:return_to", "foreign", detail));
    }

    let origin = context.origin(&headers)?;
    let authorization = context.gatekeeper.authorize(origin).await?;
    let cookie = LoginCookie {
        state: authorization.state,
        secret: authorization.secret,
        return_path: return_path.to_owned(),
    };

    let location = HeaderValue::try_from(authorization.url);
    let location = location.map_err(|_invalid| Problem::new(Kind::IdentityProvider))?;
    let mut response = (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response();
    let cookie = cookie.set().map(|cookie| (header::SET_COOKIE, cookie));
    response.headers_mut().extend(cookie);
    Ok(response)
}

/// Complete an OpenID Connect login.
///
/// The identity provider redirects the browser here. Starts a session.
#[umbel_macros::route(
    get,
    path = "/api/v1/login/oidc/callback",
    permission = Public,
    audit = ("session", "create"),
    operation_id = "callback",
    tag = "people",
    security(()),
    params(CallbackParams),
    responses(
        (status = 200, description = "Logged in. Opens the page where login began", content_type = "text/html", body = String,
            headers(("Set-Cookie" = String, description = "The session cookie `__Host-umbel`"))),
        OidcErrors
    )
)]
pub(crate) async fn callback(
    State(context): State<Context>,
    Extension(ClientAddress(address)): Extension<ClientAddress>,
    headers: HeaderMap,
    parameters: Parameters,
) -> Response {
    let result = complete_login(&context, address, &headers, &parameters).await;
    let mut response = result.unwrap_or_else(IntoResponse::into_response);
    // The login cookie is single-use.
    let headers = response.headers_mut();
    let clear_cookie = parameters.first_value("state").and_then(LoginCookie::clear);
    headers.extend(clear_cookie.map(|cookie| (header::SET_COOKIE, cookie)));
    response
}

async fn complete_login(
    context: &Context,
    address: std::net::IpAddr,
    headers: &HeaderMap,
    parameters: &Parameters,
) -> Result<Response, Problem> {
    let origin = context.origin(headers)?;
    let query: CallbackParams = parameters.parse()?;
    if let Some(error) = query.error.as_deref() {
        let description = query.error_description.as_deref().unwrap_or_default();
        let detail = format!("the identity provider rejected the login: {error} {description}");
        return Err(Problem::new(Kind::Unauthorized).with_detail(detail.trim_end()));
    }

    let missing_parameter =
        |name: &str| Problem::invalid(format!("query:{name}"), "missing", "is required");
    let state = query
        .state
        .as_deref()
        .ok_or_else(|| missing_parameter("state"))?;
    let cookie = LoginCookie::read(headers, state).ok_or_else(|| {
        let reason = "this login has expired, or was started in another browser; start again: GET /api/v1/login/oidc";
        AuthenticationError::Unauthenticated(reason.into())
    })?;

    let callback = Callback {
        code: Secret::new(
            query
                .code
                .as_deref()
                .ok_or_else(|| missing_parameter("code"))?,
        ),
        state: state.to_owned(),
        secret: cookie.secret,
        origin,
        address,
        user_agent: user_agent(headers),
    };

    match context.gatekeeper.callback(callback).await {
        Ok(new_session) => {
            let roles = Change::created(&roles(context, &new_session.session.principal.name));
            let body = (Extension(roles), Html(redirect_page(&cookie.return_path)));
            Ok(session_response(context, &new_session, body))
        },
        Err(error) => {
            let mut extensions = Extensions::new();
            if let AuthenticationError::LoginForbidden { user, .. } = &error {
                extensions.insert(Principal::with_unverified_name(user));
            }
            let mut response = Problem::from(error).into_response();
            response.extensions_mut().extend(extensions);
            Ok(response)
        },
    }
}

/// Returns the roles mapped from the provider's claims, for the audit log. No other entry records
/// them.
fn roles(context: &Context, user: &str) -> JsonObject {
    let mut roles = Vec::new();
    if let Ok(name) = Name::parse(user) {
        context.services.catalog.read(|catalog| {
            let user = catalog.get(ResourceKind::User, &name);
            roles = user.map_or_else(Vec::new, |user| User::from_resource(user).roles);
        });
    }
    let roles = roles.iter().map(|role| Value::Text(role.as_str().into()));
    JsonObject::from_iter([("roles".into(), Value::Array(roles.collect()))])
}

/// Returns a page that redirects with a meta refresh. The browser sends the session cookie only on
/// same-site navigation, and an HTTP redirect would still count as coming from the provider.
fn redirect_page(path: &str) -> String {
    let path = path.replace('&', "&amp;");
    format!(
        "<!doctype html><title>Umbel</title><meta http-equiv=\"refresh\" content=\"0;url={path}\"><a href=\"{path}\">Go on</a>\n"
    )
}

impl Context {
    /// Returns the origin that the browser uses. Requires HTTPS, because the login cookie does.
    fn origin(&self, headers: &HeaderMap) -> Result<String, Problem> {
        if !self.is_secure {
            let detail = "login with an identity provider requires the HTTPS listener: see [api]";
            return Err(Problem::new(Kind::NotFound).with_detail(detail));
        }
        let host = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let host = host.ok_or_else(|| Problem::malformed_header("Host"))?;
        Ok(format!("https://{host}"))
    }
}
