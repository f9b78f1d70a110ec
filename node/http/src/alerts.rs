//! What the API needs from the alert evaluator and the notifier.

use umbel_actors::Refused;
use umbel_core::{
    alert::{Delivery, Evaluation, Rule},
    catalog::Name,
};

use crate::port::BoxFuture;

/// Tests of channels and alert rules.
pub trait AlertService: Send + Sync + 'static {
    /// Sends one test notification from this node; `None` if there is no such channel.
    fn test<'a>(&'a self, channel: &'a Name) -> BoxFuture<'a, Option<Delivery>>;
    /// Evaluates a rule once, without storing or sending anything.
    fn preview(&self, rule: Rule) -> BoxFuture<'_, Result<Preview, Refused>>;
}

/// The result of [`AlertService::preview`].
#[derive(Debug)]
pub struct Preview {
    /// The findings, including those of device groups that are clear.
    pub evaluation: Evaluation,
    /// Number of selected devices that have a value of the rule's metric. `None` if it is unknown, or the rule has no metric.
    pub metric_devices: Option<u64>,
}
