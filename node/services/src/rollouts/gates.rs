//! The parts of a gate that others have to be asked for: who is offline, alerts, and a webhook.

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
        Rollout, Steer,
        execution::{Counts, Status},
    },
};
use umbel_web::{Bounds, Web};

use super::alert_gate;

const BOUNDS: Bounds = Bounds {
    bytes: 64 << 10,
    time: Duration::from_secs(10),
};

/// The order that follows from the next gate; `None` while not all owners answer.
pub(super) async fn check(
    catalog: &CatalogStore,
    router: &FleetRouter,
    rollout: &Rollout,
    counts: &Counts,
) -> Option<Steer> {
    let gate = rollout.next_gate()?;
    let mut objection = None;
    if let Some(limit) = &gate.offline {
        objection = match catalog.read(|catalog| catalog.asked(&limit.query)) {
            Ok(query) => {
                let offline =
                    count(router, &query, vec![Presence::Offline, Presence::Stale]).await?;
                gate.too_many_offline(offline, count(router, &query, Vec::new()).await?)
            },
            Err(error) => Some(error.to_string()),
        };
    }
    for rule in &gate.alerts {
        if objection.is_none() {
            objection = alert_gate::objection(catalog, router, rule).await.ok()?;
        }
    }
    if let (None, Some(url)) = (&objection, &gate.webhook) {
        let called = call(url, rollout, counts).await;
        objection = called.err().map(|why| format!("the webhook failed: {why}"));
    }
    Some(gate.verdict(rollout, objection.as_deref()))
}

async fn count(router: &FleetRouter, query: &Query, presences: Vec<Presence>) -> Option<u64> {
    let filter = Filter {
        presences,
        ..Filter::default()
    };
    let counted = router.tally(filter.among(query), None).await.ok()?;
    counted.missing.is_empty().then_some(counted.tally.count)
}

async fn call(url: &str, rollout: &Rollout, counts: &Counts) -> Result<(), String> {
    let counts = Status::ALL.map(|status| (status.as_str().to_owned(), counts.get(status).into()));
    let body = json!({ "rollout": rollout.name, "stage": rollout.status.stage + 1, "counts": Map::from_iter(counts) });
    let request = Request::post(url).header(CONTENT_TYPE, "application/json");
    let request = request
        .body(Full::from(body.to_string()))
        .map_err(|error| error.to_string())?;
    // It reads the system's authorities from the disk.
    let web = spawn_blocking(|| Web::new(None))
        .await
        .map_err(|error| error.to_string())?;
    match web.ask(request, BOUNDS).await? {
        (status, _) if status.is_success() => Ok(()),
        (status, _) => Err(format!("the server returned {status}")),
    }
}
