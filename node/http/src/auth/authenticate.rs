//! Authentication: identifies the caller of a request.

use std::{borrow::Cow, sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tokio::time::Instant;
use umbel_core::{ids::DeviceId, time::Timestamp};
use umbel_services::{
    Services,
    access::{self, AuthMethod, Caller, Pool, Principal, RemainingQuota, Requester, Share},
    authorizers::VerifiedJwt,
    catalog::Refused,
    identity::AccessControl,
    users::{AuthenticationError, Secret},
};

use super::{AuthMode, Cookie, Guard, revalidation::Credential};
use crate::{
    downloads::Download,
    problem::{Kind, Problem},
    server::{ClientAddress, Peer, layers::is_local_host, policy::RoutePolicy},
};

/// Prefix of all Umbel secrets. Any other bearer token can be an end user's JWT.
const SECRET_PREFIX: &str = "umbel_";
/// Headers that indicate a proxied request.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "via"];

/// The result of authentication, stored in the request's extensions next to the [`Principal`].
#[derive(Clone)]
pub(crate) struct AuthContext {
    pub(crate) principal: Principal,
    /// The reason why the presented credential was rejected.
    pub(super) error: Option<AuthenticationError>,
    /// The CSRF token that change requests need, for cookie authentication.
    pub(crate) csrf: Option<Arc<str>>,
    /// Expiry time of the session.
    pub(crate) expires_at: Option<Timestamp>,
    /// Set for a remote caller on the plaintext listener, which may use only the open routes.
    pub(crate) is_remote: bool,
    /// The device and its policy, for certificate authentication.
    pub(crate) device: Option<Caller>,
    /// The session secret, if it is due for rotation.
    secret_to_rotate: Option<Secret>,
}

impl AuthContext {
    pub(crate) const fn is_device(&self) -> bool {
        self.device.is_some()
    }

    fn new(principal: Principal) -> Self {
        Self {
            principal,
            error: None,
            csrf: None,
            expires_at: None,
            is_remote: false,
            device: None,
            secret_to_rotate: None,
        }
    }

    /// Returns the device that presented its certificate.
    pub(crate) fn device(&self) -> Option<&DeviceId> {
        self.device.as_ref().map(|caller| &caller.device)
    }

    /// Returns the certificate-authenticated caller.
    pub(crate) const fn caller(&self) -> Option<&Caller> {
        self.device.as_ref()
    }

    fn anonymous(error: Option<AuthenticationError>) -> Self {
        Self {
            error,
            ..Self::new(Principal::anonymous())
        }
    }
}

/// Identifies the caller again from a current catalog, if its secret is unknown or may have been withdrawn.
async fn reauthenticate(
    guard: &Guard,
    auth: AuthContext,
    parts: &Parts,
    is_throttled: bool,
    is_diagnostic: bool,
) -> AuthContext {
    // Catching up with the cluster is expensive, so the request rate limit also applies to it.
    let is_unknown_secret = auth.error.is_some() && !auth.is_remote && has_secret(&parts.headers);
    let sync_result = if is_unknown_secret && !is_throttled {
        guard.gatekeeper.catch_up().await
    } else if !is_diagnostic
        && matches!(
            auth.principal.auth_method,
            AuthMethod::Token(_) | AuthMethod::Session(_) | AuthMethod::Jwt(_)
        )
    {
        guard.gatekeeper.confirm().await
    } else {
        return auth;
    };

    match sync_result {
        Ok(()) => guard.identify_caller(parts).await,
        Err(error) => AuthContext::anonymous(Some(error)),
    }
}

/// Authenticates the caller. Invalid credentials are rejected later, by the routes that need them.
pub(super) async fn authenticate(
    State((guard, services)): State<(Guard, Arc<Services>)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    if parts.extensions.get::<Download>().is_some() {
        // The signed URL is the credential, and downloads have their own limits.
        parts.extensions.insert(Principal::anonymous());
        parts.extensions.insert(AuthContext::anonymous(None));
        return next.run(Request::from_parts(parts, body)).await;
    }

    let policy = parts.extensions.get::<RoutePolicy>();
    let is_diagnostic = parts.method == "GET" && policy.is_some_and(|policy| policy.diagnostic);
    let auth = guard.identify_caller(&parts).await;
    let quota = guard.check_rate_limit(&auth, &parts);
    let auth = reauthenticate(
        &guard,
        auth,
        &parts,
        matches!(quota, Some(Err(_))),
        is_diagnostic,
    );
    let mut auth = auth.await;

    if auth.principal.auth_method == AuthMethod::Local
        && Box::pin(has_end_user_jwt(&services.identity, &parts)).await
    {
        // Ignoring the token would show a developer all devices, as if they were the customer's.
        let detail = "an end user's token is accepted over HTTPS only: see [api]";
        return Problem::new(Kind::Unauthorized)
            .with_detail(detail)
            .into_response();
    }
    if let Err(problem) = super::end_users::check_route(&auth.principal, policy) {
        return problem.into_response();
    }

    let credential = Credential::from_request(&guard, &auth, &parts).filter(|_| !is_diagnostic);
    let _share = match acquire_device_share(&auth, &parts) {
        Ok(share) => share,
        Err(problem) => return problem.into_response(),
    };

    let secret_to_rotate = auth.secret_to_rotate.take();
    parts.extensions.insert(auth.principal.clone());
    parts.extensions.insert(auth);
    let request = Request::from_parts(parts, body);

    let mut response = match &quota {
        Some(Err((_, retry_after))) => Problem::new(Kind::TooManyRequests)
            .with_detail("too many requests in a minute")
            .retry_after(*retry_after)
            .into_response(),
        Some(Ok(_)) | None => match credential {
            Some(credential) => Box::pin(credential.run(request, next)).await,
            None => next.run(request).await,
        },
    };
    if let Some(Ok(quota) | Err((quota, _))) = quota {
        super::rate_limit_headers::insert(quota, response.headers_mut());
    }

    // Skip the rotation if a login or logout has already set the cookie.
    if let Some(secret) = secret_to_rotate
        && !response.headers().contains_key(header::SET_COOKIE)
    {
        match guard.gatekeeper.rotate(secret.reveal()).await {
            Ok(new_session) => {
                let cookie = Cookie::set(&new_session, services.clock.wall());
                let cookie = cookie.map(|cookie| (header::SET_COOKIE, cookie));
                response.headers_mut().extend(cookie);
            },
            // The old secret stays valid, and the next request retries.
            Err(error) => tracing::debug!(%error, "a session keeps its secret for now"),
        }
    }
    response
}

/// Assigns a request with a valid token or session to its caller's quota, before its body is read.
pub(crate) async fn identify_requester(
    State(guard): State<Guard>,
    mut request: Request,
) -> Request {
    let mut auth = guard.authenticate_secret(request.headers());
    if auth.is_none()
        && let AuthMode::Secure {
            devices: access_control,
            ..
        } = &guard.mode
    {
        let (mut parts, body) = request.into_parts();
        if let Some(jwt) = Box::pin(verify_jwt(access_control, &parts)).await {
            parts.extensions.insert(jwt);
        }
        auth = authenticate_jwt(access_control, &parts);
        request = Request::from_parts(parts, body);
    }
    if let Some(auth) = auth.filter(|auth| auth.error.is_none()) {
        let requester = Requester::for_principal(&auth.principal);
        request.extensions_mut().insert(requester);
    }
    request
}

/// The outer middleware counts requests by certificate. This counts them again by device, which may
/// have many certificates.
fn acquire_device_share(auth: &AuthContext, request: &Parts) -> Result<Share, Problem> {
    match request.extensions.get::<Arc<Pool>>() {
        Some(pool) if auth.is_device() => Ok(pool
            .shares
            .take(&Requester::for_principal(&auth.principal), 1)?),
        Some(_) | None => Ok(Share::default()),
    }
}

impl Guard {
    /// Applies the rate limit, if the listener has one.
    fn check_rate_limit(
        &self,
        auth: &AuthContext,
        request: &Parts,
    ) -> Option<Result<RemainingQuota, (RemainingQuota, Duration)>> {
        let AuthMode::Secure {
            rates: rate_limiter,
            ..
        } = &self.mode
        else {
            return None;
        };
        let now = Instant::now();
        if auth.principal.auth_method != AuthMethod::Anonymous {
            return Some(rate_limiter.try_acquire(&auth.principal.name, now));
        }
        let ClientAddress(address) = request.extensions.get::<ClientAddress>()?;
        Some(rate_limiter.try_acquire(&access::address_key(*address), now))
    }

    async fn identify_caller(&self, request: &Parts) -> AuthContext {
        match &self.mode {
            AuthMode::Plain => self.identify_plaintext_caller(request),
            AuthMode::Secure {
                devices: access_control,
                ..
            } => {
                if let Some(auth) = self.authenticate_secret(&request.headers) {
                    return auth;
                }
                let peer = request.extensions.get::<Peer>();
                match peer.filter(|peer| !peer.certificates.is_empty()) {
                    Some(peer) => authenticate_certificate(access_control.as_ref(), peer).await,
                    None => authenticate_jwt(access_control, request)
                        .unwrap_or_else(|| AuthContext::anonymous(None)),
                }
            },
        }
    }

    /// Without TLS, credentials are accepted only over loopback, and local callers need none.
    fn identify_plaintext_caller(&self, request: &Parts) -> AuthContext {
        let headers = &request.headers;
        let address = request.extensions.get::<ClientAddress>();
        let is_loopback = address.is_some_and(|ClientAddress(ip)| ip.to_canonical().is_loopback());
        if is_loopback && let Some(auth) = self.authenticate_secret(headers) {
            return auth;
        }

        if token(headers).is_some() {
            let reason = "tokens are accepted over HTTPS only (see [api]); this token was sent unencrypted: replace it";
            return AuthContext {
                is_remote: true,
                ..AuthContext::anonymous(Some(AuthenticationError::Unauthenticated(Cow::Borrowed(
                    reason,
                ))))
            };
        }

        // Loopback is not enough: a local proxy forwards remote requests, and DNS rebinding lets a
        // web page use a local browser.
        let is_proxied = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
        let is_remote = !is_loopback || is_proxied || !is_local_host(&request.uri, headers);
        let mut principal = self.gatekeeper.local();
        if is_remote {
            principal.name = Principal::anonymous().name;
            principal.auth_method = AuthMethod::Anonymous;
        }
        AuthContext {
            is_remote,
            ..AuthContext::new(principal)
        }
    }

    /// Authenticates by token or session. Returns `None` if the request has neither.
    fn authenticate_secret(&self, headers: &HeaderMap) -> Option<AuthContext> {
        if let Some(token) = token(headers) {
            return Some(match self.gatekeeper.token(token) {
                Ok(principal) => AuthContext::new(principal),
                Err(error) => AuthContext::anonymous(Some(error)),
            });
        }

        let secret = Cookie::read(headers)?;
        match self.gatekeeper.session(secret) {
            Ok(session) => Some(AuthContext {
                csrf: Some(session.csrf_token),
                expires_at: Some(session.expires_at),
                secret_to_rotate: session.needs_rotation.then(|| Secret::new(secret)),
                ..AuthContext::new(session.principal)
            }),
            // Ignore a stale cookie on the local listener, where none is needed.
            Err(_) if matches!(self.mode, AuthMode::Plain) => None,
            Err(error) => Some(AuthContext::anonymous(Some(error))),
        }
    }
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let authorization = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the bearer token if it is an Umbel token.
pub(super) fn token(headers: &HeaderMap) -> Option<&str> {
    bearer_token(headers).filter(|token| token.starts_with(SECRET_PREFIX))
}

/// The result of checking the signature of a request's JWT, which happens once.
#[derive(Clone)]
pub(super) struct PresentedJwt(pub(super) Result<VerifiedJwt, AuthenticationError>);

async fn verify_jwt(access_control: &AccessControl, request: &Parts) -> Option<PresentedJwt> {
    let peer = request
        .extensions
        .get::<Peer>()
        .filter(|peer| peer.certificates.is_empty())?;
    let token = bearer_token(&request.headers).filter(|token| !token.starts_with(SECRET_PREFIX))?;
    let result = access_control
        .authorizers()
        .verify_jwt(token, peer.address)
        .await;
    result.map(PresentedJwt)
}

async fn has_end_user_jwt(access_control: &AccessControl, request: &Parts) -> bool {
    verify_jwt(access_control, request)
        .await
        .is_some_and(|jwt| jwt.0.is_ok())
}

fn authenticate_jwt(access_control: &AccessControl, request: &Parts) -> Option<AuthContext> {
    let PresentedJwt(jwt) = request.extensions.get()?;
    let auth = jwt.clone().and_then(|jwt| {
        Ok(AuthContext {
            expires_at: jwt.expires_at,
            ..AuthContext::new(access_control.authorizers().revalidate(&jwt)?)
        })
    });
    Some(auth.unwrap_or_else(|error| AuthContext::anonymous(Some(error))))
}

fn has_secret(headers: &HeaderMap) -> bool {
    token(headers).is_some() || Cookie::read(headers).is_some()
}

pub(super) async fn authenticate_certificate(
    access_control: &AccessControl,
    peer: &Peer,
) -> AuthContext {
    let source = umbel_services::identity::Source {
        address: peer.address,
        chain: &peer.certificates,
    };
    let caller = match access_control.identify(source).await {
        Ok(caller) => caller,
        Err(error) => {
            // Not 401, which makes a device discard its certificate or register again.
            tracing::debug!(refused = %error, "a client certificate cannot be checked now");
            return AuthContext::anonymous(Some(Refused::NoQuorum.into()));
        },
    };
    let Some(caller) = caller else {
        let reason = "the client certificate is no longer valid, or its device is not admitted";
        return AuthContext::anonymous(Some(AuthenticationError::Unauthenticated(reason.into())));
    };

    let principal = Principal {
        name: format!("device:{}", caller.device).into(),
        auth_method: AuthMethod::Certificate(caller.device.clone()),
        permissions: Principal::anonymous().permissions,
    };
    AuthContext {
        device: Some(caller),
        ..AuthContext::new(principal)
    }
}
