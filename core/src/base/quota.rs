//! The quotas that keep one device or caller from using up a shared resource.

use std::{collections::BTreeSet, sync::Arc};

/// A quota of the `[quotas]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// Concurrent HTTP requests of one caller.
    Requests,
    /// Open event streams and exports of one caller.
    Streams,
    /// HTTP connections of one caller, while the listener is full.
    Connections,
    /// Memory for the event batches that one caller is uploading.
    UploadBuffer,
    /// Bytes that one caller adds to the audit log in an hour.
    AuditBytes,
    /// Number of retained messages of one client.
    RetainedMessages,
    /// Size of the retained messages of one client.
    RetainedBytes,
    /// Named shadows of one device.
    NamedShadows,
    /// Size of the stored events of one device.
    EventBytes,
    /// Event data that one device sends in a minute.
    EventRate,
    /// Size of the stored attachments of one device.
    MediaBytes,
    /// Concurrent firmware downloads of one device over HTTP.
    Downloads,
}

impl Quota {
    pub const ALL: [Self; 12] = [
        Self::Requests,
        Self::Streams,
        Self::Connections,
        Self::UploadBuffer,
        Self::AuditBytes,
        Self::RetainedMessages,
        Self::RetainedBytes,
        Self::NamedShadows,
        Self::EventBytes,
        Self::EventRate,
        Self::MediaBytes,
        Self::Downloads,
    ];

    /// The configuration key without its section. It is also the label of the metric.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Requests => "requests_per_caller",
            Self::Streams => "streams_per_caller",
            Self::Connections => "connections_per_caller",
            Self::UploadBuffer => "upload_buffer_per_caller",
            Self::AuditBytes => "audit_bytes_per_caller_per_hour",
            Self::RetainedMessages => "retained_messages_per_client",
            Self::RetainedBytes => "retained_bytes_per_client",
            Self::NamedShadows => "named_shadows_per_device",
            Self::EventBytes => "event_bytes_per_device",
            Self::EventRate => "event_bytes_per_device_per_minute",
            Self::MediaBytes => "media_bytes_per_device",
            Self::Downloads => "downloads_per_device",
        }
    }

    /// The error message for a `holder` that has reached `limit`.
    pub fn message(self, holder: &str, limit: u64) -> String {
        let hint = match self {
            Self::Requests | Self::Connections | Self::UploadBuffer | Self::Downloads => {
                "send fewer requests at the same time"
            },
            Self::Streams => "close an event stream or wait for an export to finish",
            Self::AuditBytes | Self::EventRate => "retry later",
            Self::RetainedMessages | Self::RetainedBytes => "clear some retained messages",
            Self::NamedShadows => "delete some shadows",
            Self::EventBytes | Self::MediaBytes => "delete some events",
        };

        let key = self.key();
        format!("{holder} has reached `quotas.{key}` ({limit}): {hint}, or raise the quota")
    }
}

/// Multiplies a trusted caller's quota on a resource that has no total limit.
pub const TRUSTED_FACTOR: usize = 10;

/// The publisher of the retained messages that trusted callers send over HTTP. It takes their
/// raised quota to the node that owns the topic. Real client IDs cannot start with `$`.
pub const TRUSTED_PUBLISHER: &str = "$http-trusted";

/// The names of the callers or clients to which the operator gives raised quotas.
#[derive(Clone, Debug, Default)]
pub struct TrustedNames(Arc<BTreeSet<String>>);

impl TrustedNames {
    pub fn new(names: &[String]) -> Self {
        Self(Arc::new(names.iter().cloned().collect()))
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

/// Maximum number of sinks per cluster. Each has a spool and connections on every node.
pub const SINKS_MAX: usize = 32;
