//! The part of a gate that asks for alerts.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use umbel_actors::FleetRouter;
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{Listing, State},
    ids::Name,
};

/// How long a gate waits for an evaluation that is later than the stage before it. A rule that is evaluated more rarely counts
/// as it stands.
const FRESH_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What a rule has against the next stage; `Err` while nobody can say.
pub(super) async fn objection(
    catalog: &CatalogStore,
    router: &FleetRouter,
    rule: &Name,
) -> Result<Option<String>, umbel_actors::Refused> {
    // A rule that looks at nothing must not open the gate.
    if !catalog.read(|catalog| catalog.alert_rules().contains_key(rule)) {
        return Ok(Some(format!(
            "the alert rule `{rule}` is disabled or deleted"
        )));
    }
    let listing = Listing {
        name: Some(rule.clone()),
        states: State::ALL
            .into_iter()
            .filter(|state| *state != State::Resolved)
            .collect::<Vec<_>>(),
        limit: 1,
        ..Listing::default()
    };
    let (store, began) = (router.alerts()?, Instant::now());
    let before = store.list(listing.clone()).await?.evaluated_at;
    loop {
        sleep(LOOK_EVERY).await;
        let page = store.list(listing.clone()).await?;
        let problem = page.problems.iter().find(|(name, _)| name == rule);
        let is_fresh = page.evaluated_at > before && problem.is_none();
        let is_late = page.evaluated_at.is_some() && began.elapsed() > FRESH_WITHIN;
        if is_fresh || is_late {
            let open = page.alerts.first().map(|alert| {
                let (id, state) = (alert.id, alert.state().as_str());
                format!(
                    "alert {id} of `{rule}` is {state}: {}",
                    alert.evidence.summary
                )
            });
            let blind = || {
                problem.map(|(_, why)| format!("cannot evaluate the alert rule `{rule}`: {why}"))
            };
            return Ok(open.or_else(blind));
        }
    }
}
