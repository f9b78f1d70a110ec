//! The history of a run and its oracle, which `umbel-chaos` and `umbel-sim` share.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a rule concerns few outcomes"
)]

pub mod crash_points;
pub mod history;
pub mod mirror;
pub mod oracle;
