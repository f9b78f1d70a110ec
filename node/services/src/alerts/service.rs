//! Tests of channels and previews of rules, for the API. Any node serves them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use umbel_actors::{Refused, ports::BoxFuture};
use umbel_core::{
    alert::{
        Bound, Concern, Condition, Delivery, DeviceRule, Evaluation, Populations, Probe, Rule,
    },
    catalog::Name,
    time::Timestamp,
};
use umbel_http::alerts::{AlertService, Preview};

use super::{
    Sender, Sources,
    sources::{Memory, Question},
};

/// A bound that every value exceeds.
const ANY_VALUE: Bound = Bound {
    is_upper: true,
    limit: f64::MIN,
    clear: f64::MIN,
};
const ANY_AGE: Duration = Duration::from_hours(365 * 24);

pub(crate) struct Service {
    pub(crate) sources: Sources,
    pub(crate) sender: Arc<Sender>,
}

impl AlertService for Service {
    fn test<'a>(&'a self, channel: &'a Name) -> BoxFuture<'a, Option<Delivery>> {
        Box::pin(self.sender.test(channel))
    }

    fn preview(&self, rule: Rule) -> BoxFuture<'_, Result<Preview, Refused>> {
        Box::pin(async move {
            let sources = &self.sources;
            let question = Question {
                store: sources.router.alerts()?,
                rule,
                silences: sources.catalog.read(|catalog| catalog.silences().into()),
                open: BTreeSet::new(),
                tracked: BTreeSet::new(),
                series: Arc::default(),
            };
            if let Condition::Devices(rule) = &question.rule.condition {
                return self.preview_devices(&question, rule).await;
            }
            // As if the rule had always existed: a new rule would first wait for a silent stream.
            let mut memory = Memory::new(Timestamp::default());
            Ok(Preview {
                evaluation: sources.evaluate(&question, &mut memory).await,
                metric_devices: None,
            })
        })
    }
}

impl Service {
    /// Unlike the evaluator, this reports clear groups too, and exports no metrics.
    async fn preview_devices(
        &self,
        question: &Question,
        rule: &DeviceRule,
    ) -> Result<Preview, Refused> {
        let probe = match self.sources.probe(question, rule) {
            Ok(probe) => probe,
            Err(why) => {
                return Ok(Preview {
                    evaluation: Evaluation::failed(why),
                    metric_devices: None,
                });
            },
        };
        let (groups, missing) = question.store.survey(&probe, &question.tracked).await?;
        let all = groups.counts.keys().cloned().collect();
        Ok(Preview {
            evaluation: rule.judge(groups, missing, &mut Populations::default(), &all),
            metric_devices: metric_devices(question, probe).await,
        })
    }
}

async fn metric_devices(question: &Question, probe: Probe) -> Option<u64> {
    let concern = Concern::Metric {
        name: probe.concern.metric()?.to_owned(),
        bound: ANY_VALUE,
        max_age: ANY_AGE,
    };
    let probe = Probe {
        among: probe.among,
        by: None,
        concern,
    };
    let (groups, missing) = question
        .store
        .survey(&probe, &question.tracked)
        .await
        .ok()?;
    (missing == 0).then(|| groups.counts.values().map(|count| count.affected).sum())
}
