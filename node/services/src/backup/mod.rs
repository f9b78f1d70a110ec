//! The backup file format, and the stream that writes a backup of a running cluster.

pub mod format;
mod passphrase;
mod write;

pub use self::{
    passphrase::{WrappedKey, read_passphrase},
    write::stream,
};
