//! Reads request bodies within their limits.

use axum::{
    body::Body,
    http::{HeaderMap, header},
};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    limits::{DISCARDED_BYTES_MAX, Limits},
    problem::{Kind, Problem},
};

/// Every connection may buffer this much, so small requests of slow devices need no slot.
const SMALL_BODY_BYTES: usize = 16 * 1024;

/// Buffers a body. Once it is large, calls `reserve_slot` and keeps the result while it reads the rest.
pub(super) async fn read_body<Slot>(
    headers: &HeaderMap,
    mut body: Body,
    limits: &Limits,
    reserve_slot: impl Fn() -> Result<Slot, Problem>,
) -> Result<Bytes, Problem> {
    if content_length(headers).is_some_and(|length| length > limits.body_bytes_max as u64) {
        return Err(reject_too_large(headers, body, limits).await);
    }

    let deadline = Instant::now() + limits.body_timeout;
    let mut bytes = Vec::new();
    let mut slot = None;
    loop {
        let data = match timeout_at(deadline, body.frame()).await {
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(None) => return Ok(bytes.into()),
            Ok(Some(Err(_error))) => {
                return Err(Problem::invalid(
                    "#",
                    "incomplete",
                    "the request body is incomplete",
                ));
            },
            Err(_elapsed) => return Err(Problem::new(Kind::RequestTimeout)),
        };

        let length = bytes.len() + data.len();
        if length > limits.body_bytes_max {
            return Err(reject_too_large(headers, body, limits).await);
        }
        if length > SMALL_BODY_BYTES && slot.is_none() {
            slot = Some(reserve_slot()?);
        }
        bytes.extend_from_slice(&data);
    }
}

async fn reject_too_large(headers: &HeaderMap, body: Body, limits: &Limits) -> Problem {
    // A client that waits for `100 Continue` has not sent the body.
    if !headers.contains_key(header::EXPECT) {
        drop(timeout(limits.body_timeout, drain_body(body)).await);
    }
    Problem::new(Kind::TooLarge)
        .with_detail(format!("the body exceeds {} bytes", limits.body_bytes_max))
}

/// Drains the request body, up to a limit. Most clients read the response only after sending
/// everything, and would otherwise see a broken connection.
pub(crate) async fn drain_body(mut body: Body) {
    let mut remaining_bytes = DISCARDED_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let frame_bytes = frame.data_ref().map_or(0, Bytes::len);
        match remaining_bytes.checked_sub(frame_bytes) {
            Some(rest) => remaining_bytes = rest,
            None => return,
        }
    }
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}
