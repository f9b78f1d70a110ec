//! The one writer, on a thread of its own: a commit may take seconds on a busy disk.

mod journal;
mod retention;
mod rollup;
mod table;
mod writer;

pub(crate) use writer::Writer;
