//! Cross-origin requests (CORS).
//!
//! The allowed origin is always `*`. Browsers then send no cookie and no client certificate, so a page
//! can use only a credential that it already has.

use axum::{
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};

/// Lets pages of any origin send requests.
pub(crate) async fn allow_all(request: Request, next: Next) -> Response {
    if !request.headers().contains_key(header::ORIGIN) {
        return next.run(request).await;
    }
    let mut response = if request.method() == Method::OPTIONS {
        let max_age = [(header::ACCESS_CONTROL_MAX_AGE, "7200")];
        (StatusCode::NO_CONTENT, max_age).into_response()
    } else {
        next.run(request).await
    };

    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "*"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Lets pages of any origin send requests with a bearer token. They cannot try passwords.
pub(crate) async fn allow_bearer_tokens(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let has_token = if request.method() == Method::OPTIONS {
        let names = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
        let names = names
            .and_then(|names| names.to_str().ok())
            .unwrap_or_default();
        names
            .split(',')
            .any(|name| name.trim().eq_ignore_ascii_case("authorization"))
    } else {
        super::authenticate::bearer_token(headers).is_some()
            && !headers.contains_key(header::COOKIE)
    };

    if has_token && !request.uri().path().starts_with("/api/v1/login") {
        allow_all(request, next).await
    } else {
        next.run(request).await
    }
}
