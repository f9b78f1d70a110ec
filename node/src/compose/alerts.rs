//! Alerts: whom rules ask, and who sends.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use umbel_actors::ports::{Clock, Outbox};
use umbel_http::{alerts::AlertService, port::Backend};

use super::{cluster::Cluster, endpoints::Endpoints, services::Services};
use crate::{
    alerts::{self, Sender, Sources},
    cameras::telegram,
    config::Config,
    operator::Operations,
};

/// Ready for the API, and not yet evaluating.
pub(super) struct Alerting {
    sources: Sources,
    sender: Arc<Sender>,
}

impl Alerting {
    pub(super) fn new(
        config: &Config,
        cluster: &Cluster,
        services: &Services,
        operations: &Operations,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let outbox = Arc::clone(&services.broker) as Arc<dyn Outbox>;
        Self {
            sender: Sender::new(&cluster.catalog, &services.router, outbox, clock),
            sources: Sources {
                catalog: Arc::clone(&cluster.catalog),
                router: services.router.as_ref().clone(),
                operator: Arc::new(operations.clone()),
                shadow_fields: config.devices.shadow_fields.clone(),
                clock: Arc::clone(clock),
            },
        }
    }

    pub(super) fn alert_service(&self) -> Arc<dyn AlertService> {
        Arc::new(alerts::Service {
            sources: self.sources.clone(),
            sender: Arc::clone(&self.sender),
        })
    }

    /// Has chats told of the cameras that this node owns, as long as the handle is there.
    pub(super) fn tell_of_cameras(&self, backend: &Arc<dyn Backend>) -> AbortOnDropHandle<()> {
        let (catalog, sender) = (Arc::clone(&self.sources.catalog), Arc::clone(&self.sender));
        telegram::start(&self.sources.router, Arc::clone(backend), catalog, sender)
    }

    /// Evaluates as long as the handle is there.
    pub(super) fn start(self, endpoints: &Endpoints) -> AbortOnDropHandle<()> {
        self.sender.link_to(endpoints);
        alerts::start(self.sources, self.sender)
    }
}
