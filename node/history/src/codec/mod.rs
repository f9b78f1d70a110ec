//! The stored formats, without any I/O. Readers answer `None` to bytes that are none of ours, and never panic.

pub(crate) mod batch;
pub(crate) mod chunk;
pub(crate) mod column;
pub(crate) mod hourly;
pub(crate) mod row;
pub(crate) mod varint;

#[cfg(test)]
mod tests;
