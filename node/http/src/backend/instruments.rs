//! What the node hands to its API beside router and broker.

use std::sync::Arc;

use super::Elsewhere;
use crate::{
    alerts::AlertService, catalog::Definitions, certificates::Certificates, enrolment::Enrolment,
    operator::Operator, port::Check, sites::SiteLinks,
};

/// What the node alone knows.
pub struct Instruments {
    /// Everything that has to be well before the node can serve.
    pub checks: Box<dyn Fn() -> Vec<Check> + Send + Sync>,
    /// What somebody has to see to although the node serves.
    pub warnings: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// All metrics in the Prometheus text format.
    pub metrics: Box<dyn Fn() -> String + Send + Sync>,
    /// What people define.
    pub catalog: Arc<dyn Definitions>,
    /// Certificates of devices.
    pub certificates: Arc<dyn Certificates>,
    /// Who gives devices their certificates, if anybody does.
    pub enrolment: Option<Arc<dyn Enrolment>>,
    /// Who sends notifications, if anybody does.
    pub alert_service: Option<Arc<dyn AlertService>>,
    /// Who links sites, if anybody does.
    pub site_links: Option<Arc<dyn SiteLinks>>,
    /// What operators may ask.
    pub operator: Arc<dyn Operator>,
    /// What other nodes know.
    pub elsewhere: Arc<dyn Elsewhere>,
}
