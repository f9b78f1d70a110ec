//! Streams an export or a file to standard output.

use std::io::{self, ErrorKind, IsTerminal as _, Write as _, stdout};

use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::failure::CommandError;
use crate::{progress::Progress, terminal::Escaper};

/// Writes a response body as it arrives. Control characters are escaped on a terminal. In JSON they are always escaped, because
/// that changes no value. Any other file or pipe gets the exact bytes.
pub(super) async fn copy_to_stdout(
    body: Incoming,
    label: &str,
    is_json: bool,
) -> Result<(), CommandError> {
    let escaper = (is_json || stdout().is_terminal()).then(Escaper::default);
    match copy(body, escaper).await {
        // The reader, such as `head`, has all that it wants.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.map_err(|error| {
            CommandError::Incomplete(format!("the {label} is not complete: {error}"))
        }),
    }
}

async fn copy(mut body: Incoming, mut escaper: Option<Escaper>) -> io::Result<()> {
    // On a terminal, the data itself shows the progress.
    let mut progress = (!stdout().is_terminal()).then(Progress::start);
    let mut received_bytes = 0;
    while let Some(frame) = body.frame().await {
        let bytes = frame
            .map_err(io::Error::other)?
            .into_data()
            .unwrap_or_default();
        received_bytes += bytes.len();
        if let Some(progress) = &mut progress {
            progress.update(format_args!("downloaded {} KiB", received_bytes / 1024));
        }
        match &mut escaper {
            Some(escaper) => stdout().write_all(escaper.push(&bytes).as_bytes())?,
            None => stdout().write_all(&bytes)?,
        }
    }

    stdout().write_all(escaper.unwrap_or_default().finish().as_bytes())?;
    stdout().flush()
}
