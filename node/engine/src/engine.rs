//! The fleet and the broker, connected to each other and to those of other nodes.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinError;
use umbel_actors::{
    FleetRouter, GatewayTasks, LocalFleet, Running, StartError, Timing,
    ports::{self, Clock, Outbox},
    tasks::TaskHandle,
};
use umbel_cluster::link::Transport;
use umbel_mqtt::broker::{self, Broker, peers};
use umbel_storage::{Ledger, Nodes, spawn_blocking};

use crate::peers::{BrokerPeers, FleetHandler, FleetPeers, serve_broker};

#[derive(Default)]
pub struct EngineConfig {
    pub broker: broker::Config,
    pub fleet: umbel_actors::Config,
}

pub struct Engine {
    pub broker: Arc<Broker>,
    /// Keeps the router alive. The broker holds only a weak reference.
    pub router: Arc<FleetRouter>,
    /// `None` on a standalone node.
    transport: Option<Arc<dyn Transport>>,
    gateway: GatewayTasks,
    delta_scan: TaskHandle,
    change_retention: TaskHandle,
    actors: Running,
}

impl Engine {
    /// Reads no stored state yet, so that the caller can attach observers before [`Self::serve`].
    pub async fn new(
        mut config: EngineConfig,
        ledger: Arc<dyn Ledger>,
        nodes: &Arc<dyn Nodes>,
        transport: Option<Arc<dyn Transport>>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, StartError> {
        let (broker_peers, fleet_peers): (Arc<dyn peers::Peers>, Arc<dyn ports::Peers>) =
            match &transport {
                Some(transport) => (
                    Arc::new(BrokerPeers(Arc::clone(transport))),
                    Arc::new(FleetPeers(Arc::clone(transport))),
                ),
                None => (Arc::new(peers::NoPeers), Arc::new(ports::NoPeers)),
            };

        let broker = Broker::new(
            config.broker,
            Arc::clone(&ledger),
            Arc::clone(clock),
            Arc::clone(nodes),
            broker_peers,
        );

        config.fleet.shedder = broker.shedder().clone();
        let timing = Timing::default().scaled(config.fleet.timeout_scale);
        let outbox = Arc::clone(&broker) as Arc<dyn Outbox>;
        let (fleet, actors) = LocalFleet::start(
            config.fleet,
            ledger,
            Arc::clone(nodes),
            outbox,
            Arc::clone(clock),
        )
        .await?;
        let delta_scan = fleet.spawn_delta_scan();
        let change_retention = fleet.spawn_change_retention();

        let (router, gateway) = FleetRouter::start(fleet, fleet_peers, timing);
        let router = Arc::new(router);
        broker.attach(Arc::new(Arc::downgrade(&router)));

        Ok(Self {
            broker,
            router,
            transport,
            gateway,
            delta_scan,
            change_retention,
            actors,
        })
    }

    /// Recovers stored state: all at once on a standalone node, otherwise as each shard is acquired.
    /// Returns the handler that serves the fleet to peers.
    pub async fn serve(&self) -> Result<Option<FleetHandler>, JoinError> {
        let handler = if let Some(transport) = &self.transport {
            self.router.local().recover().await;
            self.broker.start();
            serve_broker(transport, &self.broker);
            Some(FleetHandler::open(transport, self.router.as_ref().clone()))
        } else {
            let broker = Arc::clone(&self.broker);
            spawn_blocking(move || broker.recover()).await?;
            self.router.local().recover().await;
            None
        };
        self.broker.start_maintenance();
        Ok(handler)
    }

    /// Finishes in-flight work and stops.
    pub async fn stop(self, timeout: Duration) {
        self.delta_scan.shutdown().await;
        self.change_retention.shutdown().await;
        self.gateway.shutdown().await;
        self.actors.shutdown(timeout).await;
    }
}
