//! Pictures and recordings of events, as plain bytes.

use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    http::{HeaderMap, header},
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use umbel_core::{
    events::EventPart,
    ids::{DeviceId, EventId},
};
use umbel_services::events::is_new;
use utoipa::ToSchema;

use super::{events, find_event, large_body::check_length, model::url};
use crate::{
    api::{
        Context,
        events::download,
        input::PathParams,
        openapi::problems::{DeviceErrors, WriteErrors},
    },
    audit::Change,
    problem::Problem,
};

/// The path of an attachment.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct AttachmentPath {
    /// The device ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    pub(crate) id: DeviceId,
    /// The event ID that the device assigned.
    #[param(value_type = String, min_length = 1, max_length = 128, example = "e-1")]
    pub(crate) event: EventId,
    /// The attachment name.
    #[param(min_length = 1, max_length = 128, example = "image")]
    pub(crate) name: String,
}

/// The bytes of a file.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "describes a body")]
pub(crate) struct FileContent(Vec<u8>);

/// Confirms that the event has an attachment with this name.
#[derive(Serialize, ToSchema)]
struct Attached {
    /// The URL path of the attachment.
    url: String,
}

/// Download an attachment.
///
/// Any node can serve it. Supports `Range` requests. Content that a browser could execute is served as
/// `application/octet-stream`.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/events/{event}/attachments/{name}",
    permission = Device(Events, Read),
    end_user,
    operation_id = "getAttachment",
    tag = "events",
    params(AttachmentPath),
    responses(
        (status = 200, description = "The file", body = FileContent, content_type = "*/*"),
        (status = 206, description = "The requested range", body = FileContent, content_type = "*/*"),
        (status = 416, description = "The range is not satisfiable"),
        DeviceErrors
    )
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(path): PathParams<AttachmentPath>,
    viewer: crate::auth::Viewer,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let events = events(&context);
    let event = find_event(&events, &viewer, &path.id, &path.event).await?;
    let attachment = event.merged.attachments.get(&path.name);
    let attachment = attachment.ok_or_else(|| Problem::not_found("attachment", &path.name))?;
    download::respond(&events, attachment, &headers).await
}

/// Upload an attachment.
///
/// The attachment can arrive before its event. An existing attachment with the same name is not replaced, unless its file is
/// lost. While its file is unreachable, an upload of the same size replaces it, and any other upload gets 503.
#[umbel_macros::route(
    put,
    path = "/api/v1/devices/{id}/events/{event}/attachments/{name}",
    permission = DeviceOrSelf(Events, Write),
    audit = ("attachment", "change"),
    streamed_body,
    operation_id = "putAttachment",
    tag = "events",
    params(AttachmentPath),
    request_body(content = FileContent, content_type = "application/octet-stream"),
    responses((status = 200, description = "The attachment is stored", body = Attached), WriteErrors)
)]
pub(super) async fn put(
    State(context): State<Context>,
    PathParams(path): PathParams<AttachmentPath>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let device = context.services.devices.get(&path.id).await?;
    device.ok_or_else(|| Problem::not_found("device", path.id.as_str()))?;
    let url = attach(&context, path, &headers, body, u64::MAX).await?;
    Ok((Extension(Change::Nothing), Json(Attached { url })).into_response())
}

/// Returns the request's media type without parameters.
pub(crate) fn content_type(headers: &HeaderMap) -> String {
    let media_type = headers.get(header::CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok()?.split(';').next());
    let media_type = media_type
        .map(str::trim)
        .filter(|media_type| !media_type.is_empty());
    media_type
        .unwrap_or("application/octet-stream")
        .to_ascii_lowercase()
}

/// Streams a body of at most `bytes_max` into an attachment and returns its URL.
pub(crate) async fn attach(
    context: &Context,
    AttachmentPath { id, event, name }: AttachmentPath,
    headers: &HeaderMap,
    body: Body,
    bytes_max: u64,
) -> Result<String, Problem> {
    let events = events(context);
    check_length(headers, bytes_max.min(events.media().file_bytes_max()))?;

    let mut upload = events.media().upload(&id, bytes_max).await?;
    upload.begin(&name, &content_type(headers));
    let upload = upload.receive(body.into_data_stream()).await?;
    if upload.bytes() == 0 {
        return Err(Problem::invalid("#", "empty", "the file is empty"));
    }

    let url = url(id.as_str(), event.as_str(), &name);
    let part = (EventPart::new(event), Some(upload.finish().await?));
    let outcomes = events.write(&id, vec![part]).await?;
    for outcome in outcomes.ok_or_else(|| Problem::not_found("device", id.as_str()))? {
        is_new(outcome)?.map_err(|reason| Problem::invalid("path:name", "invalid", reason))?;
    }
    Ok(url)
}
