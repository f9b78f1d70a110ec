//! The audit log of changes and denied requests.
//!
//! An [`Entry`] records one request, and its [`AuditId`] identifies and orders it. [`difference()`]
//! computes what changed, [`Filter`] selects entries, and [`DenialAggregator`] aggregates repeated
//! denials.

mod denials;
mod difference;
mod entry;
mod filter;

pub use denials::{AGGREGATES_MAX, AGGREGATION_WINDOW, DenialAggregator};
pub use difference::{Difference, difference};
pub use entry::{AuditCredential, AuditId, DIFF_BYTES_MAX, Entry, TEXT_BYTES_MAX};
pub use filter::Filter;
