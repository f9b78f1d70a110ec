//! Packet traces on behalf of an API caller. The route has checked the device scope.

use umbel_core::{
    access::Verb,
    ids::{ClientId, NodeId},
};
use umbel_mqtt::broker::diagnostics::{DiagnosticsRequest, DiagnosticsResponse, TraceSettings};

use super::Diagnosis;
use crate::{
    Services,
    access::{Principal, topics::authorize_topics},
    error::ServiceError,
};

pub async fn start(
    services: &Services,
    principal: &Principal,
    client: &ClientId,
    settings: TraceSettings,
) -> Result<Diagnosis, ServiceError> {
    if settings.has_payloads {
        authorize_payloads(services, principal, client).await?;
    }
    let request = DiagnosticsRequest::StartTrace(client.clone(), settings);
    Ok(services.clients.diagnose(request).await?)
}

/// Reads the entries after a per-node cursor.
pub async fn read(
    services: &Services,
    principal: &Principal,
    client: &ClientId,
    after: &[(NodeId, u64)],
) -> Result<Diagnosis, ServiceError> {
    let request = DiagnosticsRequest::ReadTrace(client.clone(), after.to_vec());
    let diagnosis = services.clients.diagnose(request).await?;
    if latest_settings(&diagnosis).is_some_and(|settings| settings.has_payloads) {
        authorize_payloads(services, principal, client).await?;
    }
    Ok(diagnosis)
}

pub async fn stop(services: &Services, client: ClientId) -> Result<Diagnosis, ServiceError> {
    let request = DiagnosticsRequest::StopTrace(client);
    Ok(services.clients.diagnose(request).await?)
}

/// Returns the most recent trace. It counts as stopped if any node has stopped it.
pub fn latest_settings(diagnosis: &Diagnosis) -> Option<TraceSettings> {
    let all_settings = diagnosis
        .responses
        .values()
        .filter_map(|response| match response {
            DiagnosticsResponse::Trace(trace) => trace.as_ref().map(|trace| trace.settings),
            DiagnosticsResponse::Full | DiagnosticsResponse::Backlogs(_) => None,
        });
    all_settings.max_by_key(|settings| (settings.started_at, std::cmp::Reverse(settings.ends_at)))
}

/// Requires access to shadows, because payloads reveal them.
async fn authorize_payloads(
    services: &Services,
    principal: &Principal,
    client: &ClientId,
) -> Result<(), ServiceError> {
    let topics = format!("$aws/things/{client}/#");
    authorize_topics(services, principal, &topics, Verb::Read).await
}
