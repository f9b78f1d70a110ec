//! Large bodies that handlers read themselves, under a shared memory budget.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{HeaderMap, header},
};
use futures_util::StreamExt as _;
use serde_json::Value;
use tokio::task::spawn_blocking;
use umbel_core::{
    json::{self, JsonLimits},
    quota::Quota,
    text,
};
use umbel_media::MediaError;
use umbel_services::access::{Permit, Pool, Principal, Requester, Shares};

use crate::{
    limits::Limits,
    problem::{Kind, Problem},
};

/// Total body bytes that one listener buffers. Parsing needs about as much again.
const HELD_BYTES_MAX: usize = 96 << 20;
/// The budget is taken in steps of this size, so that a body in tiny chunks does not need a permit for each.
const STEP_BYTES: u32 = 64 << 10;
/// Maximum JSON values per body. A parsed value takes far more memory than its text.
const VALUES_MAX: usize = 100_000;

/// Memory budget for large bodies.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Pool>);

/// Rejects a `Content-Length` above `max_bytes`.
pub(crate) fn check_length(headers: &HeaderMap, max_bytes: u64) -> Result<(), Problem> {
    let length = headers.get(header::CONTENT_LENGTH);
    match length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok()) {
        Some(length) if length > max_bytes => Err(too_large(max_bytes)),
        Some(_) | None => Ok(()),
    }
}

fn too_large(max_bytes: u64) -> Problem {
    Problem::new(Kind::TooLarge).with_detail(format!("the body exceeds {max_bytes} bytes"))
}

impl Budget {
    pub(crate) fn new(limits: &Limits) -> Self {
        let shares = Shares::new(Quota::UploadBuffer, limits.quotas.upload_buffer)
            .with_trusted(&limits.trusted_callers, HELD_BYTES_MAX);
        let pool = Pool::new(shares, HELD_BYTES_MAX, 0, "too many uploads at once");
        Self(Arc::new(pool))
    }

    /// Reads JSON of at most `max_bytes` bytes. The returned permits hold its share of the budget.
    pub(crate) async fn read(
        &self,
        principal: &Principal,
        headers: &HeaderMap,
        body: Body,
        max_bytes: usize,
    ) -> Result<(Value, Vec<Permit>), Problem> {
        let (buffer, permits) = self.read_bytes(principal, headers, body, max_bytes).await?;
        let value = spawn_blocking(move || parse(&buffer)).await;
        Ok((
            value.map_err(|_stopped| Problem::new(Kind::Stopping))??,
            permits,
        ))
    }

    /// Like [`Self::read`], for a body of any format.
    pub(crate) async fn read_bytes(
        &self,
        principal: &Principal,
        headers: &HeaderMap,
        body: Body,
        max_bytes: usize,
    ) -> Result<(Vec<u8>, Vec<Permit>), Problem> {
        check_length(headers, max_bytes as u64)?;
        let caller = Requester::for_principal(principal);
        let mut chunks = body.into_data_stream();
        let mut buffer = Vec::new();
        let mut permits = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|_error| MediaError::Incomplete)?;
            if buffer.len() + chunk.len() > max_bytes {
                return Err(too_large(max_bytes as u64));
            }
            while permits.len() * (STEP_BYTES as usize) < buffer.len() + chunk.len() {
                permits.push(self.0.take(&caller, STEP_BYTES)?);
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok((buffer, permits))
    }
}

fn parse(body: &[u8]) -> Result<Value, Problem> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        nodes: VALUES_MAX,
        wide_numbers: true,
        repeated_keys: true,
        ..JsonLimits::default()
    };
    let invalid = |error: String| Problem::invalid("#", "syntax", error);
    let text = text::decode(body).map_err(|error| invalid(error.to_string()))?;
    let parsed =
        json::read(text.as_bytes(), &limits).map_err(|error| invalid(error.to_string()))?;
    Ok(parsed.into())
}
