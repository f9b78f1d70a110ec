//! MQTT packet encoding and decoding.
//!
//! Decoding is strict: duplicate properties, reserved bits and forbidden values are rejected, each
//! with its cause. Property tests compare this codec with two other libraries. Nothing is allocated
//! for a packet until its length is validated and all its bytes have arrived.

mod connect;
mod decode;
pub(crate) mod encode;
mod encode_rare;
mod malformed;
mod property;
mod reader;
mod requests;
mod wire;

#[cfg(test)]
mod tests;

pub use decode::{Decoded, Decoder};
pub(crate) use encode::{PublishParts, encode_publish};
pub use encode::{TooLarge, encode};
pub use malformed::{Malformed, MalformedCause};
