//! Answers health probes while a node starts, or waits before its start. A silent node would look
//! dead and be restarted.

use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use umbel_http::{
    WaitingFor,
    server::{ListenerRole, Server},
    waiting_router,
};

use super::{edges, error::StartError, process};
use crate::config::Config;

/// Grace period for probe requests in flight when startup resumes.
const GRACE: Duration = Duration::from_secs(1);

/// Temporary servers on the HTTP and monitoring ports.
#[derive(Default)]
pub(crate) struct WaitingServers(Vec<Server>);

impl WaitingServers {
    pub(crate) fn start(
        config: &Config,
        cause: WaitingFor,
        reason: impl Fn() -> String + Send + Sync + 'static,
        metrics: &PrometheusHandle,
    ) -> Result<Self, StartError> {
        let limits = umbel_http::Limits::default();
        let limits = config
            .http
            .map_or_else(|| limits.clone(), |http| edges::api_limits(http, &limits));
        let metrics = metrics.clone();
        let router = waiting_router(
            cause,
            move || format!("the node does not start yet: {}", reason()),
            move || {
                process::record();
                metrics.render()
            },
            &limits,
        );

        let http = config.http.map(|http| (http.bind, ListenerRole::Api));
        let monitoring = config
            .monitoring
            .map(|bind| (bind, ListenerRole::Monitoring));
        let mut servers = Vec::new();
        for (bind, role) in http.into_iter().chain(monitoring) {
            // The final listener gets another port, and a program may take the first one in the log.
            if bind.port() == 0 && matches!(cause, WaitingFor::Startup) {
                continue;
            }
            servers.push(edges::serve(bind, router.clone(), role, None, &limits)?);
        }
        Ok(Self(servers))
    }

    /// Frees the ports for the full API.
    pub(crate) async fn stop(self) {
        for server in self.0 {
            server.shutdown(GRACE).await;
        }
    }
}
