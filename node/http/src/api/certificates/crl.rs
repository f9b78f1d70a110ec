//! CRLs of the CAs, for external servers.

use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use umbel_core::ids::Name;
use umbel_pki::revocation_list_pem;
use umbel_services::certificates::IssuanceError;

use crate::{
    api::{
        Context,
        input::{Parameters, PathParams},
        openapi::problems::ResourceErrors,
    },
    problem::{Kind, Problem},
};

/// The path of a CA.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct AuthorityPath {
    /// The name.
    #[param(example = "default")]
    name: String,
}

/// The encoding of a CRL.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct CrlFormatParams {
    /// `der` or `pem`. Default: `der`.
    #[param(pattern = "^(der|pem)$")]
    format: Option<String>,
}

/// Get the certificate revocation list (CRL) of a CA.
///
/// The CRL follows RFC 5280 and is valid for one week.
#[umbel_macros::route(
    get,
    path = "/api/v1/authorities/{name}/crl",
    permission = Scoped(Catalog(Kind::Authority), Read),
    operation_id = "getAuthorityCrl",
    tag = "certificates",
    params(AuthorityPath, CrlFormatParams),
    responses(
        (status = 200, description = "The CRL", body = Vec<u8>, content_type = "application/pkix-crl"),
        ResourceErrors
    )
)]
pub(crate) async fn get(
    State(context): State<Context>,
    PathParams(AuthorityPath { name }): PathParams<AuthorityPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: CrlFormatParams = parameters.parse()?;
    let is_pem = match query.format.as_deref() {
        None | Some("der") => false,
        Some("pem") => true,
        Some(_) => {
            let detail = "the format must be `der` or `pem`";
            return Err(Problem::invalid("query:format", "unknown-format", detail));
        },
    };

    let name = Name::parse(&name).map_err(|_error| Problem::not_found("authority", &name))?;
    let crl = context.services.issuer.revocation_list(&name).await;
    if let Err(IssuanceError::NoCa(reason)) = crl {
        return Err(Problem::new(Kind::NotFound).with_detail(reason));
    }
    let crl = crl?;

    Ok(if is_pem {
        let content_type = [(header::CONTENT_TYPE, "application/x-pem-file")];
        (content_type, revocation_list_pem(&crl)).into_response()
    } else {
        ([(header::CONTENT_TYPE, "application/pkix-crl")], crl).into_response()
    })
}
