//! Bytes to packets and back.
//!
//! Reading is strict: doubled properties, reserved bits and values that a packet must not carry are refused, each with
//! its cause. Property tests compare what is written and read here with two other libraries. Nothing here allocates for a
//! packet before its length is known to be allowed and its bytes are there.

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
