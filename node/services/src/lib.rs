//! The application logic of a node, with one module per feature.
//!
//! The HTTP API, the AWS API and the camera port are adapters over [`Services`]. This crate knows neither routes nor the
//! configuration file: each service has its own settings type.
//!
//! An `async fn` is compiled again in each crate that polls it, so services return large futures boxed.

pub mod access;
pub mod alerts;
pub mod artifacts;
pub mod audit;
pub mod authorizers;
pub mod backup;
pub mod cameras;
pub mod catalog;
pub mod certificates;
pub mod changes;
pub mod clients;
pub mod cluster;
pub mod configurations;
pub mod customers;
pub mod device_import;
pub mod devices;
pub mod error;
pub mod events;
pub mod feed;
pub mod health;
pub mod history;
pub mod identity;
pub mod import;
pub mod json;
mod jwt;
pub mod lists;
pub mod metrics;
pub mod provisioning;
pub mod rollouts;
pub mod rules;
pub mod sinks;
pub mod sites;
pub mod streams;
pub mod time;
pub mod users;

use std::sync::{Arc, OnceLock};

use umbel_actors::{FleetRouter, ports::Clock};
use umbel_cluster::meta::{CatalogStore, RevocationStore};
use umbel_mqtt::broker::Broker;

use crate::{
    alerts::AlertService,
    catalog::{CatalogService, CatalogSettings},
    certificates::{
        CertificateIssuer, CertificateService, CertificateSettings, IssuerSettings, Signers,
    },
    clients::ClientService,
    cluster::ClusterService,
    devices::DeviceService,
    feed::FeedService,
    health::HealthProbes,
    history::HistoryService,
    identity::AccessControl,
    sinks::SinkService,
    sites::{SiteService, SiteSettings},
    users::PasswordChecker,
};

#[derive(Default)]
pub struct ServiceSettings {
    pub catalog: CatalogSettings,
    pub certificates: CertificateSettings,
    pub issuer: IssuerSettings,
    pub sites: SiteSettings,
    pub protect_shadows: bool,
}

/// The running components that the services are built on.
pub struct Dependencies {
    pub cluster: ClusterService,
    pub fleet: FleetRouter,
    pub catalog: Arc<CatalogStore>,
    pub revocations: Arc<RevocationStore>,
    pub passwords: Arc<PasswordChecker>,
    pub health: HealthProbes,
}

/// The services of one node.
pub struct Services {
    pub alerts: AlertService,
    pub catalog: Arc<CatalogService>,
    pub certificates: CertificateService,
    pub clients: ClientService,
    pub cluster: ClusterService,
    pub devices: DeviceService,
    pub feed: FeedService,
    pub health: HealthProbes,
    pub history: HistoryService,
    pub identity: Arc<AccessControl>,
    pub issuer: Arc<CertificateIssuer>,
    pub sinks: SinkService,
    pub sites: Arc<SiteService>,
    /// The shard owners, for requests that need no logic on this node. Change devices through `devices`.
    pub fleet: FleetRouter,
    pub broker: Arc<Broker>,
    pub clock: Arc<dyn Clock>,
    /// Set when the listeners start, because the open file limit can lower it.
    pub mqtt_connections_max: OnceLock<usize>,
    protect_shadows: bool,
    shared_certificates: access::SharedCertificateCache,
}

impl Services {
    /// Connects the services to each other. Starts no background task.
    pub fn new(settings: ServiceSettings, dependencies: Dependencies) -> Arc<Self> {
        let Dependencies {
            cluster,
            fleet,
            catalog: store,
            revocations,
            passwords,
            health,
        } = dependencies;
        let clock = Arc::clone(&cluster.0.clock);
        let access_control = Arc::clone(&cluster.0.access);
        let catalog_store = Arc::clone(&store);
        let signers = Arc::new(Signers::new(
            catalog_store,
            Arc::clone(&clock),
            access_control.client_ca_store(),
        ));
        let catalog = Arc::new(CatalogService::new(
            settings.catalog,
            &store,
            passwords,
            &signers,
            &cluster,
        ));

        cluster.0.artifacts.set_access(&access_control);
        cluster.0.broker.set_extensions(
            Arc::clone(&cluster.0.rules) as _,
            Arc::clone(&cluster.0.artifacts) as _,
        );

        let certificates =
            CertificateService::new(settings.certificates, &fleet, &cluster, store, revocations);
        let issuer = CertificateIssuer::new(settings.issuer, &signers, &fleet, &access_control);
        let clients = ClientService::new(fleet.clone(), cluster.clone());
        let sinks = SinkService::new(cluster.clone());
        let history = HistoryService::new(cluster.clone(), fleet.clone());

        let services = Arc::new(Self {
            alerts: AlertService::new(&catalog, &fleet, &sinks),
            devices: DeviceService::new(&fleet, &catalog, &clients),
            feed: FeedService::new(fleet.clone(), cluster.clone()),
            issuer: Arc::new(issuer),
            mqtt_connections_max: OnceLock::new(),
            protect_shadows: settings.protect_shadows,
            shared_certificates: access::SharedCertificateCache::default(),
            sites: SiteService::new(
                settings.sites,
                &certificates,
                &signers,
                &history.erasures,
                cluster.shard_count(),
            ),
            broker: Arc::clone(&cluster.0.broker),
            catalog,
            certificates,
            clients,
            cluster,
            health,
            history,
            identity: access_control,
            sinks,
            fleet,
            clock,
        });
        services.cluster.0.rules.attach(&services);
        services
    }
}
