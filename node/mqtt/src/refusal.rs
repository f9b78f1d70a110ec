//! The causes for rejecting a connection before it is established.

use umbel_core::overload::Cause;

use crate::reason::ReasonCode;

macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident = $label:literal,)+) => {
        /// The cause of a rejected connection, and the label of `umbel_mqtt_refused_total`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Refusal {
            $($(#[$doc])* $name,)+
        }

        impl Refusal {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Label of this refusal in metrics and logs.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)+
                }
            }
        }
    };
}

refusals! {
    ConnectionLimit = "connection_limit",
    /// Too many connections without a CONNECT.
    HalfOpenLimit = "half_open_limit",
    /// Idle for too long, and evicted for a newer connection.
    HalfOpenEvicted = "half_open_evicted",
    /// No file descriptor was available.
    NoFiles = "no_files",
    /// Missing or invalid PROXY header.
    ProxyHeader = "proxy_header",
    /// The TLS handshake failed.
    TlsHandshake = "tls_handshake",
    /// The WebSocket handshake failed or was refused.
    WebSocketHandshake = "websocket_handshake",
    /// A handshake or CONNECT took too long.
    Timeout = "timeout",
    /// The client left before its CONNECT was complete or answered.
    Abandoned = "abandoned",
    /// The first packet is not a valid CONNECT.
    Malformed = "malformed",
    /// Unsupported protocol version.
    Version = "version",
    /// Invalid client ID.
    ClientId = "client_id",
    Credentials = "credentials",
    NotAuthorized = "not_authorized",
    /// Unsupported authentication method.
    AuthenticationMethod = "authentication_method",
    /// The node is overloaded.
    Busy = "busy",
    /// Waited too long in the accept queue.
    QueueTimeout = "queue_timeout",
    Stopping = "stopping",
    /// Any other reason code from the broker.
    Other = "other",
}

impl Refusal {
    /// Returns the resource that the listener lacked. `Busy` has several causes, and is reported
    /// where it arises.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other causes are not overload"
    )]
    pub(crate) const fn overload(self) -> Option<Cause> {
        match self {
            Self::ConnectionLimit | Self::NoFiles => Some(Cause::ConnectionLimit),
            Self::HalfOpenLimit | Self::HalfOpenEvicted => Some(Cause::HalfOpenLimit),
            Self::QueueTimeout => Some(Cause::ConnectRate),
            _ => None,
        }
    }

    /// Maps a CONNACK reason code to its cause.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all other codes share one label"
    )]
    pub const fn from_reason(reason: ReasonCode) -> Self {
        match reason {
            ReasonCode::UnsupportedProtocolVersion => Self::Version,
            ReasonCode::ClientIdentifierNotValid => Self::ClientId,
            ReasonCode::BadUserNameOrPassword => Self::Credentials,
            ReasonCode::NotAuthorized | ReasonCode::Banned => Self::NotAuthorized,
            ReasonCode::BadAuthenticationMethod => Self::AuthenticationMethod,
            ReasonCode::ServerBusy
            | ReasonCode::ServerUnavailable
            | ReasonCode::QuotaExceeded
            | ReasonCode::ConnectionRateExceeded => Self::Busy,
            ReasonCode::ServerShuttingDown | ReasonCode::UseAnotherServer => Self::Stopping,
            _ => Self::Other,
        }
    }
}
