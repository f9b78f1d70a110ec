//! Gate conditions that need remote calls: offline devices, alerts and a webhook.

use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, header::CONTENT_TYPE};
use serde_json::{Map, json};
use tokio::task::spawn_blocking;
use umbel_actors::{Filter, FleetRouter};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    device::Presence,
    query::Query,
    rollouts::{
        Rollout, RolloutControl,
        execution::{Counts, Status},
    },
};
use umbel_web::{ResponseLimits, WebClient};

use super::alert_gate;

const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    body_bytes_max: 64 << 10,
    timeout: Duration::from_secs(10),
};

/// Evaluates the next gate and returns the transition. Returns `None` while a shard owner is
/// unavailable.
pub(super) async fn check(
    catalog: &CatalogStore,
    router: &FleetRouter,
    rollout: &Rollout,
    counts: &Counts,
) -> Option<RolloutControl> {
    let gate = rollout.next_gate()?;
    let mut block_reason = None;
    if let Some(limit) = &gate.offline {
        block_reason = match catalog.read(|catalog| catalog.expand_query(&limit.query)) {
            Ok(query) => {
                let offline_count =
                    count_devices(router, &query, vec![Presence::Offline, Presence::Stale]).await?;
                gate.too_many_offline(
                    offline_count,
                    count_devices(router, &query, Vec::new()).await?,
                )
            },
            Err(error) => Some(error.to_string()),
        };
    }

    for rule in &gate.alerts {
        if block_reason.is_none() {
            block_reason = alert_gate::blocking_reason(catalog, router, rule)
                .await
                .ok()?;
        }
    }
    if let (None, Some(url)) = (&block_reason, &gate.webhook) {
        let result = call_webhook(url, rollout, counts).await;
        block_reason = result
            .err()
            .map(|error| format!("the webhook failed: {error}"));
    }

    Some(gate.pause_or_advance(rollout, block_reason.as_deref()))
}

async fn count_devices(
    router: &FleetRouter,
    query: &Query,
    presences: Vec<Presence>,
) -> Option<u64> {
    let filter = Filter {
        presences,
        ..Filter::default()
    };
    let result = router.tally(filter.within_scope(query), None).await.ok()?;
    result.missing.is_empty().then_some(result.tally.count)
}

async fn call_webhook(url: &str, rollout: &Rollout, counts: &Counts) -> Result<(), String> {
    let counts = Status::ALL.map(|status| (status.as_str().to_owned(), counts.get(status).into()));
    let body = json!({ "rollout": rollout.name, "stage": rollout.status.stage + 1, "counts": Map::from_iter(counts) });
    let request = Request::post(url).header(CONTENT_TYPE, "application/json");
    let request = request
        .body(Full::from(body.to_string()))
        .map_err(|error| error.to_string())?;

    // Creating the client reads the system's CAs from disk.
    let web_client = spawn_blocking(|| WebClient::new(None))
        .await
        .map_err(|error| error.to_string())?;
    match web_client.fetch(request, RESPONSE_LIMITS).await? {
        (status, _) if status.is_success() => Ok(()),
        (status, _) => Err(format!("the server returned {status}")),
    }
}
