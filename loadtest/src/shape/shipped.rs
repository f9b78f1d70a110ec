//! The built-in shapes. Their files also serve as examples.

macro_rules! shipped {
    ($($name:literal),* $(,)?) => {
        /// Name and text of each.
        pub(crate) const SHIPPED: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../shapes/", $name, ".toml")))),*];
    };
}

shipped![
    "ramp",
    "heartbeats",
    "busy",
    "busy-qos0",
    "pairs",
    "telemetry",
    "telemetry-http",
    "presence-http",
    "shadow-churn",
    "desired-change",
    "fan-out",
    "fan-out-busy",
    "flapping",
    "reconnect-storm",
    "silence",
    "broken-sockets",
    "slow-readers",
    "mtls",
    "mtls-resumed",
    "slow-devices",
    "connect-flood",
    "shadow-burst",
    "mobile-fleet",
];
