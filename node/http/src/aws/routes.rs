//! Route declarations of the control plane. Each file lists its calls in a function `routes`, above their handlers.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    handler::Handler,
    http::Method,
    response::Response,
    routing::{any, on},
};
use futures_util::future::BoxFuture;

use crate::server::policy::{AuditRule, Permission, PolicyTable, RoutePolicy};

/// Lists calls as a `Vec<Route>`: `METHOD path => handler, permission, (audit kind, audit verb);`.
///
/// The audit rule is required unless the method is `GET`. `ANY` matches all methods.
macro_rules! routes {
    ($($method:ident $path:expr => $handler:path, $permission:expr $(, $audit:expr)?;)+) => {{
        use $crate::server::policy::prelude::*;
        vec![$(
            $crate::aws::routes::Route::new(
                routes!(@method $method),
                $path,
                $handler,
                $permission,
                routes!(@audit $method $($audit)?),
            )
        ),+]
    }};
    (@method ANY) => { None };
    (@method $method:ident) => { Some(axum::http::Method::$method) };
    (@audit GET) => { None };
    (@audit $method:ident $audit:expr) => { Some(AuditRule::from($audit)) };
}
pub(super) use routes;

/// One call. The handler's type is erased, so axum's routing is compiled once for all calls.
pub(super) struct Route {
    method: Option<Method>,
    pub(super) path: &'static str,
    policy: RoutePolicy,
    pub(super) handler: Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

impl Route {
    pub(super) fn accepts(&self, method: &Method) -> bool {
        self.method.as_ref().is_none_or(|route_method| {
            route_method == method || route_method == Method::GET && method == Method::HEAD
        })
    }

    pub(super) fn new<T>(
        method: Option<Method>,
        path: &'static str,
        handler: impl Handler<T, (), Future = BoxFuture<'static, Response>>,
        permission: Permission,
        audit: Option<AuditRule>,
    ) -> Self {
        Self {
            method,
            path,
            policy: RoutePolicy {
                audit,
                ..RoutePolicy::new(permission)
            },
            handler: Arc::new(move |request| handler.clone().call(request, ())),
        }
    }
}

/// Builds the axum router of `routes`, and adds their policies to `policies`.
pub(super) fn router(routes: Vec<Route>, policies: &mut PolicyTable) -> Router {
    routes.into_iter().fold(Router::new(), |router, route| {
        policies.insert(route.method.clone(), route.path, route.policy);
        let handler = move |request: Request| (route.handler)(request);
        let methods = match route.method {
            Some(method) => on(method.try_into().expect("a standard method"), handler),
            None => any(handler),
        };
        router.route(route.path, methods)
    })
}
