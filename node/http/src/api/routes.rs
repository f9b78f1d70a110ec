//! The route table. A handler's [`route`](umbel_macros::route) attribute gives its method, path, policy and OpenAPI operation.
//!
//! Building the router evaluates no OpenAPI schema, so that a node starts quickly. See [`super::openapi`].

use std::sync::{Arc, OnceLock};

use axum::{
    Router,
    extract::{FromRequestParts as _, Request, State},
    handler::Handler,
    http::Method,
    response::{IntoResponse as _, Response},
    routing::{MethodFilter, on},
};
use umbel_actors::ports::BoxFuture;
use umbel_core::catalog::Kind;
use utoipa::{
    __dev::{SchemaReferences, Tags},
    openapi::{
        HttpMethod, RefOr, Schema,
        path::{Operation, ParameterIn},
    },
};

use super::{Context, input::Parameters};
use crate::{
    problem::Problem,
    server::policy::{PolicyTable, RoutePolicy},
};

/// Identity providers and update clients add query parameters of their own.
const OPEN_QUERIES: [&str; 2] = ["/api/v1/login/oidc/callback", crate::downloads::PATH];

/// The unit tests only read route policies. Leaving out handlers and schemas avoids compiling them a second time.
const HAS_HANDLERS: bool = !cfg!(test);

/// Named OpenAPI schemas.
pub(super) type Schemas = Vec<(String, RefOr<Schema>)>;

type Call = dyn Fn(Request, Context) -> BoxFuture<'static, Response> + Send + Sync;

/// Lists handlers as a `Vec<Route>`.
macro_rules! routes {
    ($($($segment:ident)::+),+ $(,)?) => {
        vec![$($crate::api::routes::routes!(@route [] $($segment)+)),+]
    };
    (@route [$($module:ident)*] $handler:ident) => {
        paste::paste! {
            $($module::)* [<$handler _route>]()
        }
    };
    (@route [$($module:ident)*] $next:ident $($rest:ident)+) => {
        $crate::api::routes::routes!(@route [$($module)* $next] $($rest)+)
    };
}
pub(super) use routes;

/// One handler with its description. The handler's type is erased, so axum's routing is compiled once for all routes.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) policy: RoutePolicy,
    pub(super) description: Option<Description>,
    /// The resource kind of a catalog route. The handler receives it as a request extension.
    pub(super) kind: Option<Kind>,
    handler: Box<Call>,
    query_names: OnceLock<Vec<String>>,
}

/// A route's part of the OpenAPI document.
pub(super) struct Description {
    pub(super) operation: fn() -> Operation,
    pub(super) tags: fn() -> Vec<&'static str>,
    pub(super) schemas: fn(&mut Schemas),
}

impl Route {
    /// `D` is the type that `#[utoipa::path]` generates for `handler`.
    pub(super) fn new<D: utoipa::Path + SchemaReferences + Tags<'static>, T>(
        handler: impl Handler<T, Context, Future = BoxFuture<'static, Response>>,
        policy: RoutePolicy,
    ) -> Self {
        let mut route = Self::undocumented(method(&D::methods()), &D::path(), handler, policy);
        if HAS_HANDLERS {
            route.description = Some(Description {
                operation: D::operation,
                tags: D::tags,
                schemas: D::schemas,
            });
        }
        route
    }

    /// Declares a route that the OpenAPI document omits.
    pub(super) fn undocumented<T>(
        method: Method,
        path: &str,
        handler: impl Handler<T, Context, Future = BoxFuture<'static, Response>>,
        policy: RoutePolicy,
    ) -> Self {
        Self {
            method,
            path: path.to_owned(),
            policy,
            description: None,
            kind: None,
            handler: if HAS_HANDLERS {
                Box::new(move |request, context| handler.clone().call(request, context))
            } else {
                Box::new(|_, _| unreachable!("tests that call a route belong in `tests/http`"))
            },
            query_names: OnceLock::new(),
        }
    }

    /// Specializes a catalog route for one resource kind.
    pub(super) fn for_kind(mut self, kind: Kind) -> Self {
        self.path = self.path.replace("Anys", kind.plural());
        self.kind = Some(kind);
        self
    }

    async fn serve(&self, request: Request, context: Context) -> Result<Response, Problem> {
        let (mut parts, body) = request.into_parts();
        // A misspelled parameter must not be ignored. Probes and `/metrics` accept any parameters.
        if self.path.starts_with("/api/") && !OPEN_QUERIES.contains(&self.path.as_str()) {
            let parameters = Parameters::from_request_parts(&mut parts, &()).await?;
            parameters.allow_only(&[], &self.query_names())?;
        }
        if let Some(kind) = self.kind {
            parts.extensions.insert(kind);
        }
        Ok((self.handler)(Request::from_parts(parts, body), context).await)
    }

    fn query_names(&self) -> Vec<&str> {
        let names = self.query_names.get_or_init(|| {
            self.description
                .iter()
                .flat_map(|description| (description.operation)().parameters.unwrap_or_default())
                .filter_map(|parameter| match parameter {
                    RefOr::T(parameter) if parameter.parameter_in == ParameterIn::Query => {
                        Some(parameter.name)
                    },
                    RefOr::T(_) | RefOr::Ref(_) => None,
                })
                .collect()
        });
        names.iter().map(String::as_str).collect()
    }
}

/// Builds the axum router of `routes`, and adds their policies to `policies`.
pub(super) fn router(routes: Vec<Route>, policies: &mut PolicyTable) -> Router<Context> {
    routes.into_iter().fold(Router::new(), |router, route| {
        let path = route.path.clone();
        policies.insert(Some(route.method.clone()), &path, route.policy);
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let route = Arc::new(route);
        let handler = async move |State(context), request| {
            route.serve(request, context).await.into_response()
        };
        router.route(&path, on(method, handler))
    })
}

fn method(declared: &[HttpMethod]) -> Method {
    match declared {
        [HttpMethod::Get] => Method::GET,
        [HttpMethod::Post] => Method::POST,
        [HttpMethod::Put] => Method::PUT,
        [HttpMethod::Patch] => Method::PATCH,
        [HttpMethod::Delete] => Method::DELETE,
        _ => unreachable!("a route declares exactly one of these methods"),
    }
}
