//! The listeners: MQTT, our API, the AWS data plane.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tokio::sync::{mpsc, watch};
use umbel_http::{
    Control, Router,
    auth::Guard,
    aws_router, camera_port, f2_certificates, monitoring_router, router,
    server::{ListenerRole, ReloadableTls, Server, SharedConnection},
};
use umbel_mqtt::{
    admission::BrokerAdmission,
    edge::ServerContext,
    limits::Limits,
    listener::{self, ListenerConfig, Listeners, TransportConfig},
    peer::ListenerId,
    transport::{tls::ApplicationProtocol, websocket::Origins},
};
use umbel_services::{
    Services,
    cameras::CameraService,
    provisioning::{F2Issuer, ProvisioningService},
    users::Gatekeeper,
};

use super::{
    endpoints::Endpoints,
    error::StartError,
    open_files::{self, ConnectionLimits},
    tls::{TlsListeners, TrustedCatalogCas},
};
use crate::config::{self, CameraPort, Config, ListenerKind, NodeRole};

/// Time an HTTP request in flight may take once the node drains.
const HTTP_GRACE: Duration = Duration::from_secs(5);

/// Far more than scrapers and load balancers need, and few enough to fit the spare file descriptors.
const MONITORING_CONNECTIONS_MAX: usize = 64;

/// HTTPS connections of a shared port that wait for the HTTP server.
const SHARED_BACKLOG: usize = 64;

/// Every open listener.
pub(super) struct NodeListeners {
    pub(super) mqtt: Listeners<BrokerAdmission>,
    http: Vec<Server>,
    endpoints: Endpoints,
    tls: TlsListeners,
    /// Serves provisioning requests until dropped.
    _provisioning: Arc<ProvisioningService>,
}

/// The services behind the listeners.
pub(super) struct Backends {
    pub(super) services: Arc<Services>,
    pub(super) gatekeeper: Arc<dyn Gatekeeper>,
    pub(super) stopping: watch::Receiver<bool>,
}

impl NodeListeners {
    /// Opens HTTP first, so that health checks work during a connection storm.
    pub(super) fn start(config: &Config, backends: &Backends) -> Result<Self, StartError> {
        let mut tls = TlsListeners::new(
            config,
            backends.services.identity.client_ca_store(),
            TrustedCatalogCas::from_cas(&backends.services.issuer.signers.catalog_cas()),
        )?;
        let (provisioning, provisioning_handle) = ProvisioningService::open(&backends.services);
        backends
            .services
            .identity
            .set_jit_provisioner(Arc::new(provisioning_handle.clone()));

        let (limits, mqtt) = connection_limits(config, &backends.services);
        backends
            .services
            .identity
            .set_gatekeeper(&backends.gatekeeper);

        let api = start_api(config, backends, &limits)?;
        let monitoring = start_monitoring(config, backends, &limits)?;
        let secure_api = start_secure_api(config, backends, &mut tls, &limits)?;
        let (https_sender, https_receiver) = mpsc::channel(SHARED_BACKLOG);
        let aws = start_aws(config, backends, &mut tls, &limits, https_receiver)?;
        let f2 = start_f2_certificates(config, backends, &limits)?;
        backends
            .services
            .broker
            .set_provisioning(Arc::new(provisioning_handle));

        let mqtt = start_mqtt(config, &mqtt, &mut tls, &https_sender)?;
        let listeners = mqtt.addresses().iter();
        let mut endpoints = Endpoints {
            listeners: listeners
                .map(|(id, address)| (id.as_str().to_owned(), *address))
                .collect(),
            http: api.as_ref().map(Server::local_addr),
            monitoring: monitoring.as_ref().map(Server::local_addr),
            api: secure_api.as_ref().map(Server::local_addr),
            aws: aws.own_port.as_ref().map(Server::local_addr),
            f2_certificates: f2.as_ref().map(Server::local_addr),
            ..Endpoints::default()
        };

        backends
            .services
            .issuer
            .set_bound_ports(&endpoints.listeners, endpoints.api);
        let camera = start_cameras(config, &backends.services, &endpoints, &mut tls, &limits)?;
        endpoints.camera = camera.as_ref().map(Server::local_addr);

        Ok(Self {
            mqtt,
            http: [
                api,
                secure_api,
                aws.own_port,
                aws.shared_port,
                camera,
                f2,
                monitoring,
            ]
            .into_iter()
            .flatten()
            .collect(),
            endpoints,
            tls,
            _provisioning: provisioning,
        })
    }

    pub(super) fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// The listeners with TLS, for a reload of certificates.
    pub(super) fn tls_listeners(&self) -> &TlsListeners {
        &self.tls
    }

    /// Adds the link and gossip addresses to the reported endpoints.
    pub(super) fn add_cluster_endpoints(&mut self, addresses: Option<(SocketAddr, SocketAddr)>) {
        (self.endpoints.link, self.endpoints.gossip) = addresses.unzip();
    }

    /// Disconnects all clients, spread over `window`, and waits for the remaining connections to
    /// close.
    pub(super) async fn drain(self, window: Duration, timeout: Duration) {
        self.mqtt
            .drain(window, timeout.saturating_sub(window))
            .await;
        for server in self.http {
            server.shutdown(HTTP_GRACE).await;
        }
    }
}

/// Divides the open files between HTTP and MQTT. Returns the limits of HTTP and the MQTT context.
fn connection_limits(
    config: &Config,
    services: &Services,
) -> (umbel_http::Limits, Arc<ServerContext<BrokerAdmission>>) {
    let limits = umbel_http::Limits::default();
    let configured = ConnectionLimits {
        mqtt: config.mqtt.max_connections,
        http: limits.connections_max,
    };
    let has_shared_port = config
        .listeners
        .iter()
        .any(|listener| listener.kind == ListenerKind::Alpn);
    let server_count = 2
        + u64::from(config.api.is_some())
        + u64::from(config.cameras.is_some())
        + u64::from(has_shared_port);
    let allowed_connections = open_files::raise_limit(configured, server_count);
    services
        .mqtt_connections_max
        .get_or_init(|| allowed_connections.mqtt);

    let admission = BrokerAdmission::new(
        Arc::clone(&services.broker),
        Arc::clone(&services.identity) as _,
    );
    let mqtt_context = ServerContext::new(
        Arc::new(admission),
        Arc::clone(&services.clock),
        mqtt_limits(&config.mqtt, allowed_connections.mqtt),
    );

    let limits = umbel_http::Limits {
        connections_max: allowed_connections.http,
        spare_descriptors: mqtt_context.connection_permits(),
        borrowed_descriptors_max: config.mqtt.half_open_max.min(allowed_connections.mqtt / 4),
        quotas: config.quotas.http,
        trusted_callers: config.quotas.trusted_callers.clone(),
        shedder: services.broker.shedder().clone(),
        faces_prefix: config.events.path_prefix.clone(),
        ..limits
    };
    (limits, mqtt_context)
}

/// Returns the limits of the plain HTTP API, which accepts only local host names unless it is open
/// to the network.
pub(super) fn api_limits(http: config::Http, limits: &umbel_http::Limits) -> umbel_http::Limits {
    umbel_http::Limits {
        local_names_only: !http.open_to_network,
        ..limits.clone()
    }
}

fn start_api(
    config: &Config,
    backends: &Backends,
    limits: &umbel_http::Limits,
) -> Result<Option<Server>, StartError> {
    let Some(http) = config.http else {
        return Ok(None);
    };

    let limits = api_limits(http, limits);
    let router = router(
        Arc::clone(&backends.services),
        Guard::without_tls(Arc::clone(&backends.gatekeeper)),
        &limits,
        backends.stopping.clone(),
    );
    let server = serve(http.bind, router, ListenerRole::Api, None, &limits)?;
    Ok(Some(server))
}

fn start_monitoring(
    config: &Config,
    backends: &Backends,
    limits: &umbel_http::Limits,
) -> Result<Option<Server>, StartError> {
    let Some(bind) = config.monitoring else {
        return Ok(None);
    };

    let limits = umbel_http::Limits {
        connections_max: limits.connections_max.min(MONITORING_CONNECTIONS_MAX),
        ..limits.clone()
    };
    let router = monitoring_router(
        Arc::clone(&backends.services),
        &limits,
        backends.stopping.clone(),
    );
    Ok(Some(serve(
        bind,
        router,
        ListenerRole::Monitoring,
        None,
        &limits,
    )?))
}

/// Starts the authenticated HTTPS API.
fn start_secure_api(
    config: &Config,
    backends: &Backends,
    tls_listeners: &mut TlsListeners,
    limits: &umbel_http::Limits,
) -> Result<Option<Server>, StartError> {
    let Some(api) = &config.api else {
        return Ok(None);
    };
    let access_control = Arc::clone(&backends.services.identity);
    let gatekeeper = Arc::clone(&backends.gatekeeper);
    let router = router(
        Arc::clone(&backends.services),
        Guard::secure(gatekeeper, access_control, api.requests_per_minute),
        limits,
        backends.stopping.clone(),
    );

    let tls = tls_listeners.api(&backends.services.identity)?;
    let limits = &umbel_http::Limits {
        tls_record_max: api.tls_record_max,
        ..limits.clone()
    };
    let server = serve(api.bind, router, ListenerRole::SecureApi, Some(tls), limits)?;
    Ok(Some(server))
}

/// The servers of the AWS API. They share one router, and thus their rate limits.
#[derive(Default)]
struct AwsServers {
    own_port: Option<Server>,
    shared_port: Option<Server>,
}

fn start_aws(
    config: &Config,
    backends: &Backends,
    tls_listeners: &mut TlsListeners,
    limits: &umbel_http::Limits,
    connections: mpsc::Receiver<SharedConnection>,
) -> Result<AwsServers, StartError> {
    let shared_port = config
        .listeners
        .iter()
        .find(|listener| listener.kind == ListenerKind::Alpn);
    let mut servers = AwsServers::default();
    if config.tls.is_none() || config.aws.is_none() && shared_port.is_none() {
        return Ok(servers);
    }

    let control = Control {
        gatekeeper: Arc::clone(&backends.gatekeeper),
        requests_per_minute: config.aws_requests_per_minute,
        stop: backends.stopping.clone(),
    };
    let router = aws_router(Arc::clone(&backends.services), Some(control), limits);
    servers.shared_port = shared_port
        .map(|listener| Server::start_shared(connections, listener.bind, router.clone(), limits));

    if let Some(aws) = &config.aws {
        let tls = tls_listeners.aws(backends.services.identity.accepts_registered())?;
        servers.own_port = Some(serve(
            aws.bind,
            router,
            ListenerRole::Aws,
            Some(tls),
            limits,
        )?);
    }
    Ok(servers)
}

fn start_f2_certificates(
    config: &Config,
    backends: &Backends,
    limits: &umbel_http::Limits,
) -> Result<Option<Server>, StartError> {
    let Some(service) = config.f2_certificates else {
        return Ok(None);
    };
    let limits = umbel_http::Limits {
        local_names_only: !service.open_to_network,
        connections_max: limits.connections_max.min(f2_certificates::CONNECTIONS_MAX),
        ..limits.clone()
    };

    let issuer = F2Issuer::new(&backends.services, service.valid_for);
    let router = f2_certificates::router(Arc::new(issuer), &limits);
    let server = serve(
        service.bind,
        router,
        ListenerRole::F2Certificates,
        None,
        &limits,
    )?;
    Ok(Some(server))
}

/// Opens the MQTT listeners. Only gateways have any.
fn start_mqtt(
    config: &Config,
    context: &Arc<ServerContext<BrokerAdmission>>,
    tls: &mut TlsListeners,
    https_sender: &mpsc::Sender<SharedConnection>,
) -> Result<Listeners<BrokerAdmission>, StartError> {
    let hook_context = Arc::clone(context);
    let runtime = tokio::runtime::Handle::current();
    tls.set_reauthorize_hook(move || {
        let context = Arc::clone(&hook_context);
        runtime.spawn(async move { context.reauthorize_all().await });
    });

    let is_gateway = config.cluster.roles.contains(&NodeRole::Gateway);
    let listeners = config.listeners.iter().filter(|_| is_gateway);
    let listeners = listeners
        .map(|listener| listener_config(listener, tls, https_sender))
        .collect::<Result<_, _>>()?;
    Ok(listener::start(listeners, context)?)
}

fn mqtt_limits(mqtt: &config::Mqtt, connections_max: usize) -> Limits {
    Limits {
        connections_max,
        half_open_max: mqtt.half_open_max,
        half_open_per_address_max: mqtt.half_open_per_address_max,
        connect_timeout: mqtt.connect_timeout,
        connect_bytes_max: mqtt.max_connect_size,
        handshake_timeout: mqtt.handshake_timeout,
        // Keeps each thread busy for a few milliseconds.
        handshakes_max: 16 * crate::threads::count(),
        packet_bytes_max: mqtt.max_packet_size,
        write_stall_timeout: mqtt.write_timeout,
        ..Limits::default()
    }
}

/// Opens a port for HTTP.
pub(super) fn serve(
    bind: SocketAddr,
    router: Router,
    role: ListenerRole,
    tls: Option<ReloadableTls>,
    limits: &umbel_http::Limits,
) -> Result<Server, StartError> {
    let bind_error = |source| StartError::Bind {
        address: bind,
        source,
    };
    let listener = listener::listen(bind).map_err(bind_error)?;
    let name = match role {
        ListenerRole::Api => "http",
        ListenerRole::SecureApi => "api",
        ListenerRole::Camera => "camera",
        ListenerRole::Aws => "aws",
        ListenerRole::F2Certificates => "f2_certificates",
        ListenerRole::Monitoring => "monitoring",
    };

    let server = Server::start(listener, router, role, tls, limits).map_err(bind_error)?;
    tracing::info!(listener = name, address = %server.local_addr(), "listening");
    Ok(server)
}

fn listener_config(
    listener: &config::Listener,
    tls_listeners: &mut TlsListeners,
    https_sender: &mpsc::Sender<SharedConnection>,
) -> Result<ListenerConfig, StartError> {
    let mut tls_for = |protocol| tls_listeners.mqtt(listener.identity, protocol);
    let is_unauthenticated = matches!(
        listener.identity,
        config::Identity::Anonymous | config::Identity::ClientId
    );
    let origins = || Origins::new(listener.origins.clone()).with_host_check(is_unauthenticated);

    let transport = match listener.kind {
        ListenerKind::Tcp => TransportConfig::Tcp,
        ListenerKind::Ws => TransportConfig::Ws(origins()),
        ListenerKind::Tls => TransportConfig::Tls(tls_for(ApplicationProtocol::Mqtt)?),
        ListenerKind::Alpn => {
            let with_certificate = tls_for(ApplicationProtocol::SharedWithCertificate)?;
            let without_certificate = tls_listeners.mqtt(
                config::Identity::Authorizer,
                ApplicationProtocol::SharedWithoutCertificate,
            )?;
            // A browser sends no credentials of its own here, so a foreign page gains nothing.
            let origins = if listener.origins.is_empty() {
                Origins::new(vec!["*".to_owned()])
            } else {
                origins()
            };
            TransportConfig::Shared(
                without_certificate.shared_with(with_certificate),
                origins,
                https_sender.clone(),
            )
        },
        ListenerKind::Wss => {
            TransportConfig::Wss(tls_for(ApplicationProtocol::WebSocket)?, origins())
        },
    };

    Ok(ListenerConfig {
        id: ListenerId::new(&listener.name),
        bind: listener.bind,
        transport,
        proxy_protocol: listener.proxy_protocol,
        tls_record_bytes_max: listener.tls_record_max,
    })
}

/// Opens the camera listener, if configured. MQTT must be bound first, because its port is
/// advertised to cameras.
fn start_cameras(
    config: &Config,
    services: &Arc<Services>,
    endpoints: &Endpoints,
    tls: &mut TlsListeners,
    limits: &umbel_http::Limits,
) -> Result<Option<Server>, StartError> {
    let Some(CameraPort {
        bind,
        ca,
        is_tls12_only,
        listener_name,
        mut settings,
    }) = config.cameras.as_deref().cloned()
    else {
        return Ok(None);
    };

    if let Some(mqtt_address) = listener_name.and_then(|name| endpoints.listeners.get(&name)) {
        settings.broker_port = mqtt_address.port();
    }
    if settings.admits_all && !bind.ip().is_loopback() {
        tracing::warn!(
            "anyone who can reach `cameras.bind` can get the shared camera key and upload files: set `devices.admission = \"listed\"` to require a listed camera ID"
        );
    }

    camera_port::metrics::describe();
    let cameras = CameraService::new(Arc::clone(services), settings, ca);
    let router = camera_port::router(cameras, limits.shedder.clone());
    let tls = tls.camera(is_tls12_only)?;
    serve(bind, router, ListenerRole::Camera, Some(tls), limits).map(Some)
}
