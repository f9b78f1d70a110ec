//! Why a command did not do what was asked, and how the shell learns of it.

use serde_json::Value;
use thiserror::Error;

/// What is wrong with a resource, and the member that is meant if it is one of a spec.
pub(super) fn with_place(detail: &str, pointer: &str) -> String {
    match pointer.strip_prefix("/spec/") {
        Some(_) => format!("{detail}, in {pointer}"),
        None => detail.to_owned(),
    }
}

/// Why a command failed.
#[derive(Debug, Error)]
pub enum Failure {
    /// It was asked wrongly.
    #[error("{0}")]
    Usage(String),
    /// The user declined a confirmation.
    #[error("canceled: nothing was changed")]
    Canceled,
    /// Only a part of what was asked for could be written.
    #[error("{0}")]
    Incomplete(String),
    /// No whole answer came.
    #[error(
        "{server}: {detail}: that node is down, or its API is elsewhere; any other node of the cluster also works (--server)"
    )]
    NoAnswer {
        /// Who was asked.
        server: String,
        /// What happened.
        detail: String,
    },
    /// The server refused.
    #[error("{detail} ({status})")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The server's words.
        detail: String,
    },
    /// What is there differs from what was asked for.
    #[error("the catalog differs from the files")]
    Different {
        /// How, ready to print.
        shown: String,
    },
    /// Some of it was done.
    #[error("{refused}")]
    Partly {
        /// What was, ready to print.
        shown: String,
        /// HTTP status of the first refusal.
        status: u16,
        /// Why not the rest.
        refused: String,
    },
    /// A rollout, a command or a trial did not succeed.
    #[error("{why}")]
    Unsuccessful {
        /// How it ended, ready to print.
        shown: String,
        /// The same in a few words.
        why: String,
    },
    /// The node cannot serve.
    #[error("the node is not ready")]
    NotReady {
        /// Its checks, ready to print.
        shown: String,
    },
}

impl Failure {
    /// From an answer that is not a success.
    pub fn of_answer(status: u16, body: &Value) -> Self {
        let text = |name: &str| body.get(name).and_then(Value::as_str).map(str::to_owned);
        let detail = text("detail").or_else(|| text("title"));
        let detail = detail.unwrap_or_else(|| "refused".to_owned());
        // Of several members of a spec that have the same form, only this says which one is meant.
        let place = body.pointer("/errors/0/pointer").and_then(Value::as_str);
        let place = place.and_then(|place| place.strip_prefix('#'));
        Self::Refused {
            status,
            detail: with_place(&detail, place.unwrap_or_default()),
        }
    }

    /// What goes to standard output all the same.
    pub(super) fn shown(&self) -> &str {
        match self {
            Self::Unsuccessful { shown, .. }
            | Self::NotReady { shown }
            | Self::Different { shown }
            | Self::Partly { shown, .. } => shown,
            Self::Usage(_)
            | Self::Canceled
            | Self::Incomplete(_)
            | Self::NoAnswer { .. }
            | Self::Refused { .. } => "",
        }
    }

    /// The HTTP status that stands for this failure in [`Self::Partly`].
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
            | Self::NoAnswer { .. }
            | Self::NotReady { .. } => 1,
            Self::Different { .. } | Self::Unsuccessful { .. } => 3,
            Self::Refused { status, .. } | Self::Partly { status, .. } => match status {
                404 | 409 | 412 => 3,
                400 | 413 | 415 => 2,
                _ => 1,
            },
        }
    }
}
