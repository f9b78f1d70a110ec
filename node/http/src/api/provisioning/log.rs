//! The provisioning log: the audit entries of provisioning requests.

use axum::{extract::State, response::Response};
use umbel_core::audit::{AuditId, Filter};
use umbel_services::{access::Scope, audit::read_page, certificates::EnrolmentMethod};

use super::model::{ProvisioningEntry, ProvisioningLog};
use crate::{
    api::{
        Context,
        audit::{self, AuditFilterParams},
        input::{Paging, Parameters},
        openapi::problems::CommonErrors,
    },
    problem::Problem,
};

/// List provisioning attempts.
///
/// Each entry has the requester, the provisioning method and the reason for a rejection. Newest first. A caller with a device
/// scope sees only the entries of those devices.
#[umbel_macros::route(
    get,
    path = "/api/v1/provisioning/log",
    permission = Scoped(Certificates, Read),
    operation_id = "listProvisioningLog",
    tag = "certificates",
    params(AuditFilterParams, Paging),
    responses(
        (status = 200, description = "A page of entries", body = ProvisioningLog,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(crate) async fn list(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let filter = Filter {
        verbs: [EnrolmentMethod::Claim, EnrolmentMethod::Register]
            .map(|method| method.verb().to_owned())
            .into(),
        ..audit::filter(&parameters)?
    };
    let before = parameters.parse_cursor(AuditId::parse)?;
    let limit = parameters.limit()?;
    let page = read_page(&context.services, &scope, &filter, before, limit).await?;

    let items = page
        .entries
        .into_iter()
        .map(ProvisioningEntry::from)
        .collect();
    let next = page.next.map(AuditId::text);
    let missing_shards = audit::numbers(&page.missing);
    Ok(parameters.page(next.as_deref(), |next| ProvisioningLog {
        items,
        missing_shards,
        next,
    }))
}
