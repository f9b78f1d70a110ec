//! The route table. A handler's `#[utoipa::path]` attribute gives its method, path and OpenAPI operation.
//!
//! Building the router evaluates no OpenAPI schema, so that a node starts quickly. See [`super::openapi`].

use std::sync::{Arc, OnceLock};

use axum::{
    Router,
    extract::{FromRequestParts as _, Request, State},
    handler::Handler,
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
use crate::problem::Problem;

/// Identity providers add query parameters of their own.
const OIDC_CALLBACK: &str = "/api/v1/login/oidc/callback";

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
            $crate::api::routes::Route::new::<$($module::)* [<__path_ $handler>], _>($($module::)* $handler)
        }
    };
    (@route [$($module:ident)*] $next:ident $($rest:ident)+) => {
        $crate::api::routes::routes!(@route [$($module)* $next] $($rest)+)
    };
}
pub(super) use routes;

/// One handler with its description. The handler's type is erased, so axum's routing is compiled once for all routes.
pub(super) struct Route {
    pub(super) path: String,
    pub(super) methods: Vec<HttpMethod>,
    pub(super) operation: fn() -> Operation,
    pub(super) tags: Vec<&'static str>,
    pub(super) schemas: fn(&mut Schemas),
    /// The resource kind of a catalog route. The handler receives it as a request extension.
    pub(super) kind: Option<Kind>,
    call: Box<Call>,
    query_names: OnceLock<Vec<String>>,
}

impl Route {
    /// `D` is the type that `#[utoipa::path]` generates for `handler`.
    pub(super) fn new<D: utoipa::Path + SchemaReferences + Tags<'static>, T>(
        handler: impl Handler<T, Context, Future = BoxFuture<'static, Response>>,
    ) -> Self {
        Self {
            path: D::path(),
            methods: D::methods(),
            operation: D::operation,
            tags: D::tags(),
            schemas: D::schemas,
            kind: None,
            call: Box::new(move |request, context| handler.clone().call(request, context)),
            query_names: OnceLock::new(),
        }
    }

    async fn serve(&self, request: Request, context: Context) -> Result<Response, Problem> {
        let (mut parts, body) = request.into_parts();
        // A misspelt parameter must not be ignored. Probes and `/metrics` accept whatever a scraper sends.
        if self.path.starts_with("/api/") && self.path != OIDC_CALLBACK {
            let parameters = Parameters::from_request_parts(&mut parts, &()).await?;
            parameters.only(&[], &self.query_names())?;
        }
        if let Some(kind) = self.kind {
            parts.extensions.insert(kind);
        }
        Ok((self.call)(Request::from_parts(parts, body), context).await)
    }

    fn query_names(&self) -> Vec<&str> {
        let names = self.query_names.get_or_init(|| {
            let parameters = (self.operation)().parameters.into_iter().flatten();
            parameters
                .filter(|parameter| parameter.parameter_in == ParameterIn::Query)
                .map(|parameter| parameter.name)
                .collect()
        });
        names.iter().map(String::as_str).collect()
    }
}

/// Builds the axum router of `routes`.
pub(super) fn router(routes: Vec<Route>) -> Router<Context> {
    routes.into_iter().fold(Router::new(), |router, route| {
        let path = route.path.clone();
        let methods = route.methods.iter().map(method_filter);
        let methods = methods.reduce(MethodFilter::or);
        let route = Arc::new(route);
        let handler = async move |State(context), request| {
            route.serve(request, context).await.into_response()
        };
        router.route(
            &path,
            on(methods.expect("utoipa requires a method"), handler),
        )
    })
}

const fn method_filter(method: &HttpMethod) -> MethodFilter {
    match method {
        HttpMethod::Get => MethodFilter::GET,
        HttpMethod::Post => MethodFilter::POST,
        HttpMethod::Put => MethodFilter::PUT,
        HttpMethod::Delete => MethodFilter::DELETE,
        HttpMethod::Options => MethodFilter::OPTIONS,
        HttpMethod::Head => MethodFilter::HEAD,
        HttpMethod::Patch => MethodFilter::PATCH,
        HttpMethod::Trace => MethodFilter::TRACE,
    }
}
