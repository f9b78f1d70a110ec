//! Streams all shadows, with one page in memory.

use std::io;

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use futures_util::stream;
use serde::Serialize;
use serde_json::json;
use umbel_actors::{changes::ShadowExport, ports::BoxFuture};
use umbel_core::access::Area;
use umbel_services::access::{Permit, Principal, StreamPrincipal};

use super::{interruption, model::ChangeContent};
use crate::{
    api::{Context, openapi::problems::FeedErrors},
    problem::Problem,
};

/// Export all shadows.
///
/// Each line has `device` and the fields of a shadow change. The last line has the `kind` `end`, and the `cursor` from which the
/// change feed continues. After an error, the server aborts the connection without that line.
#[umbel_macros::route(
    get,
    path = "/api/v1/shadows/export",
    permission = Scoped(Shadows, Read),
    operation_id = "exportShadows",
    tag = "shadows",
    responses(
        (status = 200, description = "One line per shadow, and one with the cursor",
            body = String, content_type = "application/x-ndjson"),
        FeedErrors
    )
)]
pub(super) async fn download(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, Problem> {
    let permit = context.stream_slot(&principal)?;
    let caller = StreamPrincipal::new(principal);
    let export = Export {
        scan: context.services.fleet.change_log()?.export().await?,
        interruption: Box::pin(interruption(&context, &caller, Area::Shadows)),
        caller,
        is_complete: false,
        _permit: permit,
    };

    let chunks = stream::try_unfold(export, |mut export| async move {
        let chunk = export.next_chunk().await?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, export)))
    });
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

#[derive(Serialize)]
struct Line<'a> {
    device: &'a str,
    #[serde(flatten)]
    shadow: ChangeContent,
}

struct Export {
    scan: ShadowExport,
    caller: StreamPrincipal,
    interruption: BoxFuture<'static, Problem>,
    is_complete: bool,
    _permit: Permit,
}

impl Export {
    async fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = Vec::new();
        while chunk.is_empty() && !self.is_complete {
            let scope = self.caller.change_scope();
            let page = tokio::select! {
                biased;
                problem = &mut self.interruption => return Err(io::Error::other(problem.kind.title())),
                page = self.scan.next_page(&scope) => page.map_err(io::Error::other)?,
            };

            self.is_complete = page.is_none();
            for exported in page.into_iter().flatten() {
                let line = Line {
                    device: exported.device.as_str(),
                    shadow: ChangeContent::shadow(&exported.kind, exported.stored)?,
                };
                serde_json::to_writer(&mut chunk, &line)?;
                chunk.push(b'\n');
            }
            if self.is_complete {
                let end_record = json!({ "kind": "end", "cursor": self.scan.cursor.to_string() });
                chunk = format!("{end_record}\n").into_bytes();
            }
        }
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}
