//! On-disk formats, without I/O. Decoders return `None` for malformed input and never panic.

pub(crate) mod batch;
pub(crate) mod chunk;
pub(crate) mod column;
pub(crate) mod hourly;
pub(crate) mod row;
pub(crate) mod varint;

#[cfg(test)]
mod tests;
