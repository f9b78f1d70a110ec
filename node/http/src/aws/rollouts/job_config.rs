//! Converts rate, abort rules, timeout and retries between AWS jobs and rollouts.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use umbel_core::rollouts::{self, Definition, Failure};

use crate::aws::{error::AwsError, wire::one_of};

/// Default rollout rate, as on AWS.
pub(super) const PER_MINUTE: u32 = 1_000;
const MINUTES_MAX: u64 = 10_080;

/// The settings that can change while a job runs.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct JobSettings {
    #[serde(rename = "jobExecutionsRolloutConfig")]
    rate: Option<Rate>,
    #[serde(rename = "abortConfig")]
    abort: Option<Criteria<Abort>>,
    #[serde(rename = "timeoutConfig")]
    timeout: Option<Timeout>,
    #[serde(rename = "jobExecutionsRetryConfig")]
    retries: Option<Criteria<Retry>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rate {
    maximum_per_minute: Option<u32>,
    exponential_rate: Option<Growth>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Growth {
    base_rate_per_minute: u32,
    increment_factor: f64,
    rate_increase_criteria: RateIncreaseCriteria,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
enum RateIncreaseCriteria {
    NumberOfNotifiedThings(u64),
    NumberOfSucceededThings(u64),
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Criteria<T> {
    criteria_list: Vec<T>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Abort {
    failure_type: String,
    action: String,
    threshold_percentage: f64,
    min_number_of_executed_things: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Timeout {
    in_progress_timeout_in_minutes: Option<u64>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Retry {
    failure_type: String,
    number_of_retries: u8,
}

impl JobSettings {
    pub(super) fn from_definition(definition: &Definition) -> Self {
        let timeout_minutes = definition.timeout.map(|limit| limit.as_secs().div_ceil(60));
        Self {
            rate: definition.rate.as_ref().map(Rate::from_rollout),
            abort: Criteria::non_empty(
                definition
                    .abort_rules
                    .iter()
                    .map(Abort::from_rollout)
                    .collect(),
            ),
            timeout: Some(Timeout {
                in_progress_timeout_in_minutes: timeout_minutes,
            }),
            retries: Criteria::non_empty(Retry::from_rollout(definition.retries)),
        }
    }

    /// Builds a rollout patch from the settings that are present.
    pub(super) fn patch(&self) -> Result<Map<String, Value>, AwsError> {
        let mut patch = Map::new();
        if let Some(rate) = &self.rate {
            patch.insert("rate".into(), rate.spec());
        }
        if let Some(abort) = &self.abort {
            let rules = abort.criteria_list.iter().map(Abort::spec);
            patch.insert("abort".into(), rules.collect::<Result<_, _>>()?);
        }

        if let Some(timeout) = &self.timeout {
            let minutes = timeout.in_progress_timeout_in_minutes;
            if minutes.is_some_and(|minutes| !(1..=MINUTES_MAX).contains(&minutes)) {
                return Err(AwsError::invalid(format!(
                    "inProgressTimeoutInMinutes must be from 1 to {MINUTES_MAX}"
                )));
            }
            patch.insert(
                "timeout".into(),
                minutes.map(|minutes| format!("{minutes}m")).into(),
            );
        }

        if let Some(retries) = &self.retries {
            patch.insert("retries".into(), Retry::spec(&retries.criteria_list)?);
        }
        Ok(patch)
    }
}

impl<T> Criteria<T> {
    fn non_empty(criteria_list: Vec<T>) -> Option<Self> {
        (!criteria_list.is_empty()).then_some(Self { criteria_list })
    }
}

impl Rate {
    fn from_rollout(rate: &rollouts::Rate) -> Self {
        Self {
            maximum_per_minute: Some(rate.per_minute),
            exponential_rate: rate.growth.as_ref().map(|growth| Growth {
                base_rate_per_minute: growth.start_per_minute,
                increment_factor: growth.factor,
                rate_increase_criteria: if growth.counts_successes {
                    RateIncreaseCriteria::NumberOfSucceededThings(growth.devices_per_step)
                } else {
                    RateIncreaseCriteria::NumberOfNotifiedThings(growth.devices_per_step)
                },
            }),
        }
    }

    fn spec(&self) -> Value {
        let growth = self.exponential_rate.as_ref().map(|growth| {
            let (threshold, counter) = match growth.rate_increase_criteria {
                RateIncreaseCriteria::NumberOfNotifiedThings(threshold) => (threshold, "released"),
                RateIncreaseCriteria::NumberOfSucceededThings(threshold) => {
                    (threshold, "succeeded")
                },
            };
            let start = growth.base_rate_per_minute;
            let factor = growth.increment_factor;
            json!({ "start": start, "factor": factor, "every": threshold, "of": counter })
        });
        json!({ "per_minute": self.maximum_per_minute.unwrap_or(PER_MINUTE), "exponential": growth })
    }
}

impl Abort {
    fn from_rollout(rule: &rollouts::AbortRule) -> Self {
        Self {
            failure_type: match rule.failure {
                Failure::Any => "ALL".into(),
                Failure::Only(status) => status.aws_job_status().into(),
            },
            action: "CANCEL".into(),
            threshold_percentage: rule.threshold,
            min_number_of_executed_things: rule.min_finished,
        }
    }

    fn spec(&self) -> Result<Value, AwsError> {
        let failure = self.failure_type.as_str();
        one_of("action", Some(&self.action), &["CANCEL"])?;
        one_of(
            "failureType",
            Some(failure),
            &["FAILED", "REJECTED", "TIMED_OUT", "ALL"],
        )?;
        Ok(json!({
            "failure": if failure == "ALL" { "any".into() } else { failure.to_lowercase() },
            "threshold": format!("{}%", self.threshold_percentage),
            "min_finished": self.min_number_of_executed_things,
        }))
    }
}

impl Retry {
    fn from_rollout(retries: rollouts::Retries) -> Vec<Self> {
        let criteria = if retries.total < retries.failed + retries.timed_out {
            vec![("ALL", retries.total)]
        } else {
            vec![("FAILED", retries.failed), ("TIMED_OUT", retries.timed_out)]
        };
        let criteria = criteria.into_iter().filter(|(_, count)| *count > 0);
        criteria
            .map(|(failure, number_of_retries)| Self {
                failure_type: failure.into(),
                number_of_retries,
            })
            .collect()
    }

    fn spec(criteria: &[Self]) -> Result<Value, AwsError> {
        let mut pairs: Vec<_> = criteria
            .iter()
            .map(|retry| (retry.failure_type.as_str(), retry.number_of_retries))
            .collect();
        pairs.sort_unstable();
        let (failed, timed_out) = match *pairs.as_slice() {
            [("ALL", count)] => return Ok(count.into()),
            [("FAILED", failed)] => (failed, 0),
            [("TIMED_OUT", timed_out)] => (0, timed_out),
            [("FAILED", failed), ("TIMED_OUT", timed_out)] => (failed, timed_out),
            _ => {
                return Err(AwsError::invalid(
                    "retry criteria must be ALL, or at most one each for FAILED and TIMED_OUT",
                ));
            },
        };
        Ok(json!({ "failed": failed, "timed_out": timed_out }))
    }
}
