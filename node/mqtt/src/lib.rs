//! The MQTT server: listeners, codec, sessions and broker.
//!
//! * [`packet`], [`reason`], [`close`]: version-independent protocol types.
//! * [`codec`]: strict encoding and decoding of packets.
//! * [`listener`], [`transport`]: sockets and byte streams.
//! * `connection`: one task per connection, which drives a [`driver::SessionDriver`].
//! * [`admission`]: the broker's [`driver::Admission`], which accepts or rejects clients.
//! * [`outgoing`]: the write buffer of a connection.
//! * [`authenticate`]: client authentication.
//! * [`session`]: the protocol state of one connection.
//! * [`broker`]: sessions, subscriptions, retained messages and routing.

pub mod admission;
pub mod authenticate;
pub mod broker;
pub mod close;
pub mod codec;
mod connection;
pub mod driver;
pub mod edge;
mod limiter;
pub mod limits;
pub mod listener;
pub mod metrics;
pub mod outgoing;
pub mod packet;
pub mod peer;
pub mod reason;
pub mod refusal;
pub mod session;
#[cfg(test)]
mod testing;
pub mod transport;
