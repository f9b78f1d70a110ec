//! Alerts: what rules find, how that becomes an alert, and who is notified when.
//!
//! ```text
//! Rule ─▶ Probe ─▶ owners count: Groups ─▶ Evaluation ─▶ Alerts: pending → firing → resolved ─▶ Delivery to a Channel
//! ```
//!
//! [`Alerts`] is everything that the evaluating node remembers. It says which of its rows changed, so that they are stored
//! before anything is sent.
//!
//! # Laws
//! * A rule has at most one open alert for each group.
//! * An evaluation that is incomplete resolves nothing, and fires only what would fire whatever is missing.
//! * Each channel gets one notification when an alert fires, and at most one when it resolves. Between them it gets
//!   reminders, and a notification when further devices join.
//! * Missing data neither fires nor resolves a metric alert.

mod channel;
pub(crate) mod channel_spec;
mod delivery;
mod devices;
mod dispatch;
mod finding;
mod members;
mod probe;
mod record;
mod rule;
pub(crate) mod rule_spec;
mod silence;
pub(crate) mod silence_spec;
mod state;
#[cfg(test)]
mod tests;

pub use channel::{Channel, Destination, Endpoint, Smtp, SmtpTls};
pub use delivery::{Delivery, DeliveryStatus, Event, Failure, Notification};
pub use devices::Populations;
pub use finding::{Cause, Evaluation, Evidence, Finding, Level};
pub use members::{MEMBERS_MAX, Members, Named, Standing, TRACKED_MAX};
pub use probe::{Concern, EXAMPLES_MAX, GROUPS_MAX, GroupCount, Groups, History, Probe, Verdict};
pub use record::{Alert, State, Transition};
pub use rule::{Bound, Condition, DeviceRule, Rule, Severity, Threshold};
pub use silence::Silence;
pub use state::{Alerts, Head, Key, Listing, NotAcknowledged, Row};
