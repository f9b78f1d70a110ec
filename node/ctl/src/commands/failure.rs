//! Command errors and their exit codes.

use serde_json::Value;
use thiserror::Error;

/// Appends the JSON pointer to an error message if it points into a spec.
pub(super) fn with_pointer(detail: &str, pointer: &str) -> String {
    match pointer.strip_prefix("/spec/") {
        Some(_) => format!("{detail}, in {pointer}"),
        None => detail.to_owned(),
    }
}

/// An error of a command.
#[derive(Debug, Error)]
pub enum CommandError {
    /// The arguments or the input are invalid.
    #[error("{0}")]
    Usage(String),
    /// The user declined a confirmation.
    #[error("canceled: nothing was changed")]
    Canceled,
    /// The command produced only part of its result.
    #[error("{0}")]
    Incomplete(String),
    /// No complete response arrived.
    #[error(
        "{server}: {detail}: that node is down, or its API is elsewhere; any other node of the cluster also works (--server)"
    )]
    NoResponse {
        /// URL of the server.
        server: String,
        /// The underlying cause.
        detail: String,
    },
    /// The server returned an error status.
    #[error("{detail} ({status})")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The server's error message.
        detail: String,
    },
    /// The catalog differs from the files.
    #[error("the catalog differs from the files")]
    Different {
        /// The diff, for standard output.
        output: String,
    },
    /// The command partly succeeded.
    #[error("{refused}")]
    Partial {
        /// The successful part, for standard output.
        output: String,
        /// HTTP status of the first error.
        status: u16,
        /// Error messages for the remainder.
        refused: String,
    },
    /// A rollout, a command or a test did not succeed.
    #[error("{reason}")]
    Unsuccessful {
        /// The result, for standard output.
        output: String,
        /// A short error message.
        reason: String,
    },
    /// The node's readiness check failed.
    #[error("the node is not ready")]
    NotReady {
        /// The check results, for standard output.
        output: String,
    },
}

impl CommandError {
    /// Builds the error from an HTTP error response.
    pub fn from_response(status: u16, body: &Value) -> Self {
        let text = |name: &str| body.get(name).and_then(Value::as_str).map(str::to_owned);
        let detail = text("detail").or_else(|| text("title"));
        let detail = detail.unwrap_or_else(|| "refused".to_owned());
        // Only the pointer distinguishes spec fields of the same form.
        let pointer = body.pointer("/errors/0/pointer").and_then(Value::as_str);
        let pointer = pointer.and_then(|pointer| pointer.strip_prefix('#'));
        Self::Refused {
            status,
            detail: with_pointer(&detail, pointer.unwrap_or_default()),
        }
    }

    /// Returns the text to print on standard output despite the error.
    pub(super) fn stdout_text(&self) -> &str {
        match self {
            Self::Unsuccessful { output, .. }
            | Self::NotReady { output }
            | Self::Different { output }
            | Self::Partial { output, .. } => output,
            Self::Usage(_)
            | Self::Canceled
            | Self::Incomplete(_)
            | Self::NoResponse { .. }
            | Self::Refused { .. } => "",
        }
    }

    /// The HTTP status that stands for this failure in [`Self::Partial`].
    pub(super) const fn status(&self) -> u16 {
        if let Self::Refused { status, .. } = self {
            *status
        } else if matches!(self, Self::Usage(_)) {
            400
        } else {
            503
        }
    }

    pub(super) const fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Canceled
            | Self::Incomplete(_)
            | Self::NoResponse { .. }
            | Self::NotReady { .. } => 1,
            Self::Different { .. } | Self::Unsuccessful { .. } => 3,
            Self::Refused { status, .. } | Self::Partial { status, .. } => match status {
                404 | 409 | 412 => 3,
                400 | 413 | 415 => 2,
                _ => 1,
            },
        }
    }
}
