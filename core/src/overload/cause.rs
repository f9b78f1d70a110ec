//! The reasons why a node turns valid clients away.

/// The resource that a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    ConnectRate,
    ShadowRate,
    MessageRate,
    ConnectionLimit,
    HalfOpenLimit,
    SessionLimit,
    HttpLimit,
    Memory,
}

impl Cause {
    pub const ALL: [Self; 8] = [
        Self::ConnectRate,
        Self::ShadowRate,
        Self::MessageRate,
        Self::ConnectionLimit,
        Self::HalfOpenLimit,
        Self::SessionLimit,
        Self::HttpLimit,
        Self::Memory,
    ];

    /// The name in metrics and in the API.
    pub const fn label(self) -> &'static str {
        match self {
            Self::ConnectRate => "connect_rate",
            Self::ShadowRate => "shadow_rate",
            Self::MessageRate => "message_rate",
            Self::ConnectionLimit => "connection_limit",
            Self::HalfOpenLimit => "half_open_limit",
            Self::SessionLimit => "session_limit",
            Self::HttpLimit => "http_limit",
            Self::Memory => "memory",
        }
    }

    /// Whether the cause keeps a device from reconnecting. Low memory does so only from [one stage](super::Load::Connections) on.
    pub const fn rejects_reconnects(self) -> bool {
        matches!(
            self,
            Self::ConnectRate | Self::ConnectionLimit | Self::HalfOpenLimit
        )
    }

    /// The cause and its remedy, for operators.
    pub const fn detail(self) -> &'static str {
        match self {
            Self::ConnectRate => {
                "clients connect faster than the cluster can serve them: if this lasts, add CPU or nodes"
            },
            Self::ShadowRate => {
                "shadow requests arrive faster than the shard owners can serve them: send fewer, or add CPU or nodes"
            },
            Self::MessageRate => {
                "messages arrive faster than the cluster can store them, so publishers wait: send fewer, or add CPU or nodes"
            },
            Self::ConnectionLimit => {
                "mqtt.max_connections or the open file limit is reached: raise it, or add nodes"
            },
            Self::HalfOpenLimit => {
                "too many connections have not sent CONNECT: check their addresses in the log, or raise mqtt.half_open_max and mqtt.half_open_per_address_max"
            },
            Self::SessionLimit => "mqtt.sessions_max is reached: raise it, or add nodes",
            Self::HttpLimit => {
                "an HTTP listener has too many connections or requests: send fewer, or add nodes"
            },
            Self::Memory => "the memory limit is nearly reached: add memory or nodes",
        }
    }
}
