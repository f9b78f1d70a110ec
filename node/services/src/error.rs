//! The error type that services share. Each adapter renders it in the format of its protocol.

use std::time::Duration;

use hyper::StatusCode;
use umbel_actors::{EditError, Refused};

/// Problem types. The slug is part of the API and never changes its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Kind {
    InvalidRequest,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    Conflict,
    PreconditionFailed,
    TooLarge,
    UnsupportedMediaType,
    TooManyRequests,
    HeadersTooLarge,
    Internal,
    Overloaded,
    NotOwner,
    NoQuorum,
    StorageFull,
    Quarantined,
    Stopping,
    OutcomeUnknown,
    IdentityProvider,
    CursorExpired,
    CursorInvalid,
    HistoryUnavailable,
}

impl Kind {
    pub const ALL: [Self; 24] = [
        Self::InvalidRequest,
        Self::Unauthorized,
        Self::Forbidden,
        Self::NotFound,
        Self::MethodNotAllowed,
        Self::RequestTimeout,
        Self::Conflict,
        Self::PreconditionFailed,
        Self::TooLarge,
        Self::UnsupportedMediaType,
        Self::TooManyRequests,
        Self::HeadersTooLarge,
        Self::Internal,
        Self::Overloaded,
        Self::NotOwner,
        Self::NoQuorum,
        Self::StorageFull,
        Self::Quarantined,
        Self::Stopping,
        Self::OutcomeUnknown,
        Self::IdentityProvider,
        Self::CursorExpired,
        Self::CursorInvalid,
        Self::HistoryUnavailable,
    ];

    /// The stable name.
    pub fn slug(self) -> &'static str {
        self.into()
    }

    pub const fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::Conflict => StatusCode::CONFLICT,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Self::HeadersTooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Overloaded
            | Self::NotOwner
            | Self::NoQuorum
            | Self::StorageFull
            | Self::Quarantined
            | Self::HistoryUnavailable
            | Self::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            // Not 503, which guarantees that the request had no effect.
            Self::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            Self::IdentityProvider => StatusCode::BAD_GATEWAY,
            Self::CursorExpired | Self::CursorInvalid => StatusCode::GONE,
        }
    }

    pub const fn title(self) -> &'static str {
        match self {
            Self::InvalidRequest => "Invalid request",
            Self::Unauthorized => "Authentication required",
            Self::Forbidden => "Not allowed",
            Self::NotFound => "Not found",
            Self::MethodNotAllowed => "Method not allowed",
            Self::RequestTimeout => "Request timeout",
            Self::Conflict => "Conflict with the current state",
            Self::PreconditionFailed => "Precondition failed",
            Self::TooLarge => "Too large",
            Self::UnsupportedMediaType => "Unsupported media type",
            Self::TooManyRequests => "Too many requests",
            Self::HeadersTooLarge => "Headers too large",
            Self::Internal => "Internal server error",
            Self::Overloaded => "Overloaded",
            Self::NotOwner => "The shard owner is changing",
            Self::NoQuorum => "No quorum",
            Self::StorageFull => "The disk is full",
            Self::Quarantined => "The device is quarantined",
            Self::Stopping => "The node is stopping",
            Self::OutcomeUnknown => "Outcome unknown",
            Self::IdentityProvider => "Identity provider error",
            Self::CursorExpired => "The cursor has expired",
            Self::CursorInvalid => "The cursor belongs to another change log",
            Self::HistoryUnavailable => "History is unavailable",
        }
    }

    /// Returns advice for the caller.
    pub const fn recovery_hint(self) -> &'static str {
        match self {
            Self::InvalidRequest => "Correct the fields listed in `errors` and retry.",
            Self::Unauthorized => {
                "Log in, or send a valid token. `detail` says why the credentials were rejected."
            },
            Self::Forbidden => {
                "The caller lacks the permission, or the device is not on the list of admitted devices."
            },
            Self::NotFound => "No resource has this name. Names are case-sensitive.",
            Self::MethodNotAllowed => "Use one of the methods in the `Allow` header.",
            Self::RequestTimeout => "Nothing was changed. Send the body without pauses.",
            Self::Conflict => "Read the resource again, and retry if the change still applies.",
            Self::PreconditionFailed => {
                "Another request changed the resource. Read it again, and retry if the change still applies."
            },
            Self::TooLarge => {
                "The body, or the document it would produce, exceeds its limit. Nothing was changed."
            },
            Self::UnsupportedMediaType => {
                "Send `application/json`, or `application/merge-patch+json` with PATCH, in UTF-8."
            },
            Self::TooManyRequests => "Retry after the delay in `Retry-After`.",
            Self::HeadersTooLarge => "Send fewer or shorter headers.",
            Self::Internal => "Report it with the request id in `instance`.",
            Self::Overloaded | Self::NotOwner => {
                "Retry after the delay in `Retry-After`. Nothing was changed."
            },
            Self::NoQuorum => {
                "Retry after the delay in `Retry-After`. Requests succeed again when a \
                 quorum of nodes is back: see /api/v1/cluster/shards."
            },
            Self::StorageFull => {
                "Reads continue. Writes resume without a restart when space is available."
            },
            Self::Quarantined => "The device's actor failed repeatedly. See /api/v1/quarantine.",
            Self::HistoryUnavailable => {
                "Check the ClickHouse servers, and retry after the delay in `Retry-After`."
            },
            Self::Stopping => "Use another node, or retry after the delay in `Retry-After`.",
            Self::OutcomeUnknown => {
                "The request was applied once or not at all, for example because a node failed. If the response has `Retry-After`, the \
                 request is idempotent and you can retry it. Otherwise, first check whether it was applied."
            },
            Self::CursorExpired | Self::CursorInvalid => {
                "Replace your copy with /api/v1/shadows/export, and continue from its cursor."
            },
            Self::IdentityProvider => {
                "Log in with a password, or try again later; `detail` says what is wrong."
            },
        }
    }

    pub const fn retry_after_seconds(self) -> Option<u32> {
        match self {
            Self::TooManyRequests | Self::Overloaded | Self::NotOwner | Self::NoQuorum => Some(1),
            Self::Stopping | Self::HistoryUnavailable => Some(5),
            Self::StorageFull | Self::Quarantined => Some(30),
            Self::InvalidRequest
            | Self::Unauthorized
            | Self::Forbidden
            | Self::NotFound
            | Self::MethodNotAllowed
            | Self::RequestTimeout
            | Self::Conflict
            | Self::PreconditionFailed
            | Self::TooLarge
            | Self::UnsupportedMediaType
            | Self::HeadersTooLarge
            | Self::Internal
            | Self::IdentityProvider
            | Self::CursorExpired
            | Self::CursorInvalid
            // It depends on the method: see `retried`.
            | Self::OutcomeUnknown => None,
        }
    }
}

/// A failed request.
#[derive(Clone, Debug)]
pub struct ServiceError {
    pub kind: Kind,
    pub detail: Option<String>,
    /// The pointer to an invalid input field, and its error code.
    pub field: Option<(String, &'static str)>,
    /// The current version of the resource, after a failed precondition.
    pub current_version: Option<u64>,
    /// Overrides the default retry delay of the kind.
    pub retry_after: Option<Duration>,
}

impl ServiceError {
    pub const fn new(kind: Kind) -> Self {
        Self {
            kind,
            detail: None,
            field: None,
            current_version: None,
            retry_after: None,
        }
    }

    pub fn invalid(
        pointer: impl Into<String>,
        code: &'static str,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            field: Some((pointer.into(), code)),
            ..Self::new(Kind::InvalidRequest).with_detail(detail)
        }
    }

    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }

    /// Sets the `Retry-After` delay.
    #[must_use]
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// Reports a failed request precondition.
    pub fn precondition_failed(header: &str, current_version: Option<u64>) -> Self {
        let detail = match current_version {
            Some(version) => {
                format!("{header} precondition failed: the current version is {version}")
            },
            None => format!("{header} precondition failed: there is no such resource"),
        };
        Self {
            current_version,
            ..Self::new(Kind::PreconditionFailed).with_detail(detail)
        }
    }

    pub fn not_found(resource: &str, name: &str) -> Self {
        Self::new(Kind::NotFound).with_detail(format!("there is no {resource} `{name}`"))
    }
}

impl From<Refused> for ServiceError {
    fn from(refused: Refused) -> Self {
        let (kind, detail) = match refused {
            Refused::Overloaded | Refused::SessionLimit => (
                Kind::Overloaded,
                "a shard that this request needs is overloaded",
            ),
            Refused::TooManyInFlight => (
                Kind::TooManyRequests,
                "too many requests in flight for this device",
            ),
            // No request over HTTP names a connection.
            Refused::NotOwner | Refused::Superseded => (
                Kind::NotOwner,
                "a shard that this request needs is changing its owner",
            ),
            Refused::Unavailable => (
                Kind::NoQuorum,
                "a shard that this request needs has no reachable owner: ownership is moving, or quorum is lost. Retry, or run `umbel ctl status`",
            ),
            Refused::StorageFull => (
                Kind::StorageFull,
                "the disk is full on the shard owner or on most replicas; writes \
                 are rejected until space is available",
            ),
            Refused::NotStored => (
                Kind::Overloaded,
                "the report could not be written to history or to a sink's spool, because space ran \
                 out or a disk or node failed: send it again later",
            ),
            Refused::Quarantined => (Kind::Quarantined, "the device is quarantined"),
            Refused::Stopping => (Kind::Stopping, "the node is stopping"),
            // Expected when a shard owner fails or leaves.
            Refused::Unknown | Refused::Restarting => (
                Kind::OutcomeUnknown,
                "the request may or may not have been applied: a node left, failed or timed out",
            ),
            Refused::NotListed => (
                Kind::Forbidden,
                "the device is not on the list of admitted devices",
            ),
            Refused::TooLarge => (Kind::TooLarge, "the data to store exceeds its size limit"),
            Refused::Unreadable => {
                // The cause is for the log, not for the caller.
                tracing::warn!(%refused, "an HTTP request failed");
                return Self::new(Kind::Internal);
            },
        };

        Self::new(kind).with_detail(detail)
    }
}

impl From<EditError> for ServiceError {
    fn from(error: EditError) -> Self {
        match error {
            EditError::Refused(refused) => refused.into(),
            EditError::NotFound => {
                Self::new(Kind::NotFound).with_detail("no resource has this name")
            },
            EditError::Exists => {
                Self::new(Kind::Conflict).with_detail("a resource with this name already exists")
            },
            EditError::PreconditionFailed { revision } => {
                Self::precondition_failed("If-Match", Some(revision))
            },
            EditError::Invalid(detail) => Self::invalid("#", "invalid", detail),
            EditError::Customer(error) => error.into(),
        }
    }
}
