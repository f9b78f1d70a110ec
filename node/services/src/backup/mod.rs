//! The backup file format, and the stream that writes a backup of a running cluster.

mod files;
pub mod format;
mod passphrase;
pub(crate) mod rpc;
mod write;

pub use self::{
    passphrase::{WrappedKey, read_passphrase},
    write::stream,
};
