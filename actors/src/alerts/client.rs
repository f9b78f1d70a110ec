//! The alerts of the cluster, wherever the first shard is owned, and the counts of all owners that rules are judged by.

use std::{collections::BTreeSet, sync::Arc};

use umbel_core::{
    alert::{Alert, Alerts, Delivery, Groups, Listing, NotAcknowledged, Probe},
    cluster::Release,
};

use super::{FleetRouter, odd};
use crate::{
    fleet::alerts::HOME,
    model::Refused,
    remote::{
        Answer, Verb,
        alerts::{AlertPage, Ask, Told},
    },
};

/// The alerts of the whole cluster. Cheap to clone.
#[derive(Clone)]
pub struct AlertStore(FleetRouter);

impl FleetRouter {
    /// There are none before every member of the cluster knows them.
    pub fn alerts(&self) -> Result<AlertStore, Refused> {
        if self.0.nodes.oldest_release() < Release::V0_2 {
            return Err(Refused::Unavailable);
        }
        Ok(AlertStore(self.clone()))
    }
}

impl AlertStore {
    /// Some alerts.
    pub async fn list(&self, listing: Listing) -> Result<AlertPage, Refused> {
        let Told::Alerts(page) = self.ask(Ask::List(listing)).await? else {
            return Err(Refused::Unknown);
        };
        Ok(page)
    }

    /// Some deliveries, the newest first.
    pub async fn deliveries(&self, listing: Listing) -> Result<Vec<Delivery>, Refused> {
        self.ask_deliveries(Ask::Deliveries(listing)).await
    }

    /// Enters a delivery that has ended into the log, and gives it back with its number.
    pub async fn record(&self, delivery: Delivery) -> Result<Delivery, Refused> {
        let mut recorded = self.ask_deliveries(Ask::Record(delivery)).await?;
        recorded.pop().ok_or(Refused::Unknown)
    }

    /// Somebody sees to an alert.
    pub async fn acknowledge(
        &self,
        alert: u64,
        by: String,
        comment: Option<String>,
    ) -> Result<Result<Box<Alert>, NotAcknowledged>, Refused> {
        let Told::Acknowledged(done) = self.ask(Ask::Acknowledge { alert, by, comment }).await?
        else {
            return Err(Refused::Unknown);
        };
        Ok(done)
    }

    /// Whether this node evaluates rules: the owner of the first shard does.
    pub fn is_evaluator(&self) -> bool {
        let home = self.0.local().numbered(HOME);
        home.is_some_and(|home| home.term().is_ok())
    }

    /// For the evaluator: changes the alerts. What comes back was committed.
    pub async fn update<T>(&self, change: impl FnOnce(&mut Alerts) -> T) -> Result<T, Refused> {
        self.0.local().with_alerts(change).await
    }

    /// For the evaluator: the counts of all owners, and how many shards nobody could count.
    pub async fn survey(
        &self,
        probe: &Probe,
        tracked: &BTreeSet<String>,
    ) -> Result<(Groups, usize), Refused> {
        let can_track = self.0.0.nodes.oldest_release() >= Release::V0_3;
        let ask = |shards| {
            Verb::Alerts(Box::new(if can_track {
                Ask::Track(shards, probe.clone(), tracked.clone())
            } else {
                Ask::Survey(shards, probe.clone())
            }))
        };
        let (answers, missing) = self.0.0.gather(ask).await?;
        let mut groups = Groups {
            tracked: can_track.then(|| Arc::new(tracked.clone())),
            ..Groups::default()
        };
        for answer in answers {
            groups += match told(answer)? {
                Told::Groups(some) => some,
                Told::Tracked(some, named) => Groups { named, ..some },
                Told::Alerts(_) | Told::Deliveries(_) | Told::Acknowledged(_) => {
                    return Err(Refused::Unknown);
                },
            };
        }
        Ok((groups, missing.len()))
    }

    async fn ask_deliveries(&self, ask: Ask) -> Result<Vec<Delivery>, Refused> {
        let Told::Deliveries(deliveries) = self.ask(ask).await? else {
            return Err(Refused::Unknown);
        };
        Ok(deliveries)
    }

    async fn ask(&self, ask: Ask) -> Result<Told, Refused> {
        let home = self.0.local().numbered(HOME).ok_or(Refused::Unavailable)?;
        told(self.0.0.route(&home, Verb::Alerts(Box::new(ask))).await?)
    }
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Alerts(told) = answer {
        Ok(*told)
    } else {
        Err(odd(&"alerts", &answer))
    }
}
