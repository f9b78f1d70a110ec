//! Macros that declare the routes and query parameters of the HTTP API. They expand to paths inside `umbel-http`.

use proc_macro2::{TokenStream, TokenTree};
use quote::{format_ident, quote};
use syn::{Error, ItemFn, ItemStruct, ext::IdentExt as _, parse_macro_input};

/// Declares the route of a handler. The router, authorization, the audit log and the OpenAPI document derive from it.
///
/// ```text
/// #[umbel_macros::route(
///     post,
///     path = "/api/v1/alerts/{alert}/acknowledge",
///     permission = Scoped(Alerts, Write),
///     audit = ("alert", "acknowledge"),
///     operation_id = "acknowledgeAlert",
///     responses(…)
/// )]
/// async fn acknowledge(…)
/// ```
///
/// | argument | meaning |
/// | --- | --- |
/// | `permission` | A `Permission`; required. The variants of `Permission`, `Area` and `Verb` need no import. |
/// | `audit` | The kind and verb of the audit entry, or an `AuditRule`. Required unless the method is `get`. |
/// | `open_to_network`, `streamed_body`, `diagnostic` | Set the `RoutePolicy` flag of that name. |
/// | `end_user` | Opens the route to end users, with the same or another `Permission`. The handler must hide what they may not see. |
/// | `per_kind` | Declares the route for each resource kind. `permission` and `audit` can use the variable `kind`. |
///
/// All other arguments go to `#[utoipa::path]`. The macro adds the function `<handler>_route`, which `routes!` calls.
#[proc_macro_attribute]
pub fn route(
    arguments: proc_macro::TokenStream,
    handler: proc_macro::TokenStream,
) -> proc_macro::TokenStream {
    expand_route(arguments.into(), &parse_macro_input!(handler))
        .unwrap_or_else(Error::into_compile_error)
        .into()
}

fn expand_route(arguments: TokenStream, handler: &ItemFn) -> syn::Result<TokenStream> {
    let tokens = Vec::from_iter(arguments);
    let is_comma = |token: &_| matches!(token, TokenTree::Punct(punct) if punct.as_char() == ',');
    let mut permission = None;
    let mut audit = None;
    let mut end_user = None;
    let mut kind = Vec::new();
    let mut flags = Vec::new();
    let mut openapi = Vec::new();
    for (key, rest) in tokens.split(is_comma).filter_map(<[_]>::split_first) {
        let value = rest.iter().skip(1);
        match key.to_string().as_str() {
            "permission" => permission = Some(quote!(#(#value)*)),
            "audit" => audit = Some(quote!(.audit(#(#value)*))),
            "open_to_network" | "streamed_body" | "diagnostic" => flags.push(key),
            "end_user" => end_user = Some(end_user_call(rest)),
            "per_kind" => kind.push(quote!(kind)),
            _ => openapi.push(quote!(#key #(#rest)*)),
        }
    }

    let visibility = &handler.vis;
    let name = &handler.sig.ident;
    let missing =
        |argument| Error::new(name.span(), format!("this route must declare `{argument}`"));
    let permission = permission.ok_or_else(|| missing("permission"))?;
    let is_get = matches!(tokens.first(), Some(TokenTree::Ident(method)) if method == "get");
    if audit.is_none() && !is_get {
        return Err(missing("audit"));
    }

    let constructor = format_ident!("{name}_route");
    let operation = format_ident!("__path_{name}");
    Ok(quote! {
        #[utoipa::path(#(#openapi),*)]
        #handler

        #visibility fn #constructor(#(#kind: umbel_core::catalog::Kind)*) -> crate::api::routes::Route {
            use crate::server::policy::prelude::*;
            let policy = RoutePolicy { #(#flags: true,)* ..RoutePolicy::new(#permission) #audit #end_user };
            crate::api::routes::Route::new::<#operation, _>(#name, policy) #(.for_kind(#kind))*
        }
    })
}

/// `argument` is empty, or `= PERMISSION`.
fn end_user_call(argument: &[TokenTree]) -> TokenStream {
    let Some((_equals, permission)) = argument.split_first() else {
        return quote!(.open_to_end_users());
    };
    quote!(.end_user(#(#permission)*))
}

/// Derives `FromQuery`: each field is parsed from the query parameter of its name, as a `QueryValue`.
#[proc_macro_derive(FromQuery)]
pub fn derive_from_query(item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let ItemStruct { ident, fields, .. } = parse_macro_input!(item);
    let fields = fields.iter().filter_map(|field| field.ident.as_ref());
    let names = fields.clone().map(|field| field.unraw().to_string());
    quote! {
        impl crate::api::input::FromQuery for #ident {
            fn from_query(parameters: &crate::api::input::Parameters) -> Result<Self, crate::problem::Problem> {
                Ok(Self { #(#fields: crate::api::input::QueryValue::parse(parameters, #names)?),* })
            }
        }
    }
    .into()
}
