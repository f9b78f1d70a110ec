//! Serves attachments as streams, with range requests (RFC 9110, 14), and never as content that a
//! browser would execute.

use std::{io, ops::Range};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use umbel_core::events::Attachment;

use umbel_services::events::EventService;

use crate::problem::Problem;

/// Types that are safe to display inline. SVG and HTML can contain scripts.
const INLINE_TYPES: [&str; 10] = [
    "image/jpeg",
    "image/png",
    "image/gif",
    "image/webp",
    "video/mp4",
    "video/MP2T",
    "video/webm",
    "audio/mpeg",
    "audio/wav",
    "audio/ogg",
];

/// Builds the response. Reads the first chunk beforehand, so that an unreachable node yields an
/// error status.
pub(crate) async fn respond(
    event_service: &EventService,
    attachment: &Attachment,
    request_headers: &HeaderMap,
) -> Result<Response, Problem> {
    let read_range = |range: Range<u64>| {
        event_service
            .chunks(
                attachment.file,
                attachment.offset + range.start,
                range.end - range.start,
            )
            .map_err(Problem::from)
            .boxed()
    };
    respond_with(
        attachment.size,
        &attachment.content_type,
        request_headers,
        read_range,
    )
    .await
}

/// Responds with a file, or with its requested range.
pub(crate) async fn respond_with(
    size: u64,
    declared_type: &str,
    request_headers: &HeaderMap,
    read_range: impl FnOnce(Range<u64>) -> stream::BoxStream<'static, Result<bytes::Bytes, Problem>>,
) -> Result<Response, Problem> {
    let requested_range = request_headers.get(header::RANGE);
    let requested_range = requested_range.and_then(|value| parse_range(value.to_str().ok()?, size));
    let Range { start, end } = requested_range.clone().unwrap_or(0..size);
    if requested_range.is_some() && start >= end {
        let size_header = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
        return Ok((StatusCode::RANGE_NOT_SATISFIABLE, size_header).into_response());
    }

    let chunks = read_range(start..end);
    let mut chunks = Box::pin(chunks.fuse());
    let first_chunk = chunks.try_next().await?;
    let body = stream::iter(first_chunk.map(Ok))
        .chain(chunks)
        .map_err(to_io_error);
    let mut response = Body::from_stream(body).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, (end - start).into());
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));

    let inline_type = INLINE_TYPES
        .iter()
        .find(|inline_type| inline_type.eq_ignore_ascii_case(declared_type));
    let content_type = inline_type.copied().unwrap_or("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    if inline_type.is_none() {
        let disposition = HeaderValue::from_static("attachment");
        headers.insert(header::CONTENT_DISPOSITION, disposition);
    }

    if requested_range.is_none() {
        return Ok(response);
    }
    let range_header = [(
        header::CONTENT_RANGE,
        format!("bytes {start}-{}/{size}", end - 1),
    )];
    Ok((StatusCode::PARTIAL_CONTENT, range_header, response).into_response())
}

/// Parses a `Range` header into a possibly empty range. Returns `None` unless it is one valid
/// range, and the whole file is then sent.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.trim().split_once('-')?;
    if first.is_empty() {
        return Some(size.saturating_sub(last.parse().ok()?)..size);
    }
    let first: u64 = first.parse().ok()?;
    let last = match last {
        "" => u64::MAX,
        last => last.parse().ok().filter(|last| *last >= first)?,
    };
    Some(first..last.saturating_add(1).min(size))
}

/// Converts an error in the middle of a body, which aborts the connection.
fn to_io_error(error: Problem) -> io::Error {
    io::Error::other(error.detail.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::parse_range;

    #[test]
    fn a_range_ends_where_the_file_does() {
        for (header, expected) in [
            ("bytes=0-0", Some(0..1)),
            ("bytes=2-", Some(2..10)),
            ("bytes=2-18446744073709551615", Some(2..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-30", Some(0..10)),
            ("bytes=-0", Some(10..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=5-2", None),
            ("bytes=0-1,4-5", None),
            ("lines=0-1", None),
        ] {
            assert_eq!(parse_range(header, 10), expected, "{header}");
        }
    }
}
