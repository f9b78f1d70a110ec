//! The layers between TCP and MQTT: PROXY protocol, TLS and WebSocket.

pub(crate) mod proxy;
pub mod tls;
pub mod websocket;
