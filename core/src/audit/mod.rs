//! The audit log: who changed what, and who was refused.
//!
//! An [`Entry`] says what one request changed. [`Stamp`] names it and gives it its place in time, [`difference()`] finds what a
//! change changed, [`Filter`] picks entries, and [`Refusals`] sums what somebody tries again and again.

mod denials;
mod difference;
mod entry;
mod filter;

pub use denials::{PERIOD, Refusals, SUMS_MAX};
pub use difference::{Difference, difference};
pub use entry::{Entry, PART_BYTES_MAX, Proof, Stamp, TEXT_BYTES_MAX};
pub use filter::Filter;
