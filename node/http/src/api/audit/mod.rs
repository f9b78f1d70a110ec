//! The audit log: paginated, or exported in full as NDJSON.

mod model;

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{Stream, stream};
use serde_json::json;
use umbel_actors::Refused;
use umbel_core::{
    audit::{AuditId, Filter},
    ids::ShardId,
    time::Timestamp,
};
use umbel_services::{
    Services,
    access::{Permit, Principal, Scope},
    audit::read_page,
    time::Moment,
};

use self::model::{AuditEntries, AuditEntry};
use super::{
    Context,
    input::{Paging, Parameters, TextFilter},
    openapi::problems::CommonErrors,
    routes::{Route, routes},
};
use crate::{audit::singular, limits::PAGE_MAX, problem::Problem};

/// One JSON document a line.
const NDJSON: &str = "application/x-ndjson";

pub(super) fn routes() -> Vec<Route> {
    routes![list]
}

/// Audit log filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditFilterParams {
    /// Only entries by this actor: a user, `token:…` or `local`.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    by: TextFilter,
    /// Only entries about this kind of object: `device`, `shadow`, `client`, `node` or a resource kind.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    kind: TextFilter,
    /// Only entries about an object with this name.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    name: TextFilter,
    /// Only entries about this device or an object that belongs to it.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    device: TextFilter,
    /// Only entries at or after this time.
    #[param(required = false, value_type = Moment)]
    since: Option<String>,
    /// Only entries before this time.
    #[param(required = false, value_type = Moment)]
    until: Option<String>,
}

/// List audit log entries.
///
/// Lists changes and denied requests, newest first. With `Accept: application/x-ndjson`, the response streams all matching
/// entries, one per line. The last line then lists any unreadable shards as `{"missing_shards":[…]}`.
#[umbel_macros::route(
    get,
    path = "/api/v1/audit",
    permission = Scoped(Audit, Read),
    operation_id = "listAudit",
    tag = "audit",
    params(AuditFilterParams, Paging),
    responses(
        (status = 200, description = "A page of entries",
            content((AuditEntries = "application/json"), (AuditEntry = "application/x-ndjson")),
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(super) async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let filter = filter(&parameters)?;
    let before = parameters.parse_cursor(AuditId::parse)?;
    let limit = parameters.limit()?;

    let accept = headers.get(header::ACCEPT);
    if accept.is_some_and(|accept| accept.as_bytes().starts_with(NDJSON.as_bytes())) {
        let export_limit = parameters.first_value("limit").map(|_| limit);
        return export(&context, &principal, filter, before, export_limit);
    }

    let page = read_page(
        &context.services,
        &Scope::UNRESTRICTED,
        &filter,
        before,
        limit,
    )
    .await?;
    let next = page.next.map(AuditId::text);
    Ok(parameters.page(next.as_deref(), |next| AuditEntries {
        items: page.entries.into_iter().map(AuditEntry::from).collect(),
        next,
        missing_shards: numbers(&page.missing),
    }))
}

pub(super) fn numbers(shards: &[ShardId]) -> Vec<u16> {
    shards.iter().map(|shard| shard.0).collect()
}

pub(super) fn filter(parameters: &Parameters) -> Result<Filter, Problem> {
    parameters.reject_repeats()?;
    let parse_time = |name: &str, value: Option<&str>| -> Result<Option<Timestamp>, Problem> {
        let Some(text) = value else {
            return Ok(None);
        };
        let time = Moment::parse(text).map(|Moment(at)| Some(at));
        time.ok_or_else(|| {
            let detail = format!("`{name}` must be a time like 2026-11-20T17:14:33Z");
            Problem::invalid(format!("query:{name}"), "malformed", detail)
        })
    };

    let query: AuditFilterParams = parameters.parse()?;
    Ok(Filter {
        caller: query.by.text,
        kind: query.kind.text.map(|kind| singular(&kind)),
        name: query.name.text,
        device: query.device.text,
        since: parse_time("since", query.since.as_deref())?,
        until: parse_time("until", query.until.as_deref())?,
        verbs: Vec::new(),
    })
}

/// Streams all matching entries, with at most one page in memory.
fn export(
    context: &Context,
    principal: &Principal,
    filter: Filter,
    before: Option<AuditId>,
    limit: Option<usize>,
) -> Result<Response, Problem> {
    let export = Export {
        services: Arc::clone(&context.services),
        filter,
        before,
        is_at_end: false,
        remaining_entries: limit.unwrap_or(usize::MAX),
        missing_shards: Vec::new(),
        _permit: context.stream_slot(principal)?,
    };

    let content_type = HeaderValue::from_static(NDJSON);
    let body = Body::from_stream(export.lines());
    Ok(([(header::CONTENT_TYPE, content_type)], body).into_response())
}

struct Export {
    services: Arc<Services>,
    filter: Filter,
    /// Exclusive upper bound of the next page.
    before: Option<AuditId>,
    is_at_end: bool,
    remaining_entries: usize,
    missing_shards: Vec<ShardId>,
    _permit: Permit,
}

impl Export {
    /// An error aborts the connection, so that clients can detect a truncated export.
    fn lines(self) -> impl Stream<Item = Result<Bytes, Refused>> + Send {
        stream::try_unfold(self, async |mut export| {
            if export.is_at_end {
                let missing_shards = std::mem::take(&mut export.missing_shards);
                let trailer = json!({ "missing_shards": numbers(&missing_shards) });
                return Ok((!missing_shards.is_empty()).then(|| (line(&trailer), export)));
            }

            let limit = export.remaining_entries.min(PAGE_MAX);
            let page = export
                .services
                .fleet
                .audit_log(export.filter.clone(), export.before, limit);
            let page = page.await.inspect_err(|error| {
                tracing::warn!(%error, "audit log export failed");
            })?;

            export.remaining_entries -= page.entries.len().min(export.remaining_entries);
            export.before = page.next;
            export.is_at_end = page.next.is_none() || export.remaining_entries == 0;
            for shard in page.missing {
                if !export.missing_shards.contains(&shard) {
                    export.missing_shards.push(shard);
                }
            }

            let lines = page
                .entries
                .into_iter()
                .map(|entry| line(&AuditEntry::from(entry)));
            let lines: Vec<Bytes> = lines.collect();
            Ok(Some((Bytes::from(lines.concat()), export)))
        })
    }
}

fn line(value: &impl serde::Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).expect("API types serialize to JSON");
    line.push(b'\n');
    line.into()
}
