//! The single writer. It has a dedicated thread because a commit can take seconds on a busy disk.

mod journal;
mod retention;
mod rollup;
mod table;
mod writer;

pub(crate) use retention::first_retained_day;
pub(crate) use writer::Writer;
