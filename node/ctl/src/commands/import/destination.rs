//! Sends items to the cluster in batches, and reads its lists.

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_core::import::{Action, Failure, Item, Key, Report};

use super::{
    Import, Outcome, at,
    source::{ATTEMPTS, BACKOFF},
};
use crate::commands::{client::Method, failure::CommandError, show::items};

/// Below the API's limits on the size and the values of a body.
const BATCH_BYTES_MAX: usize = 100 << 10;
/// Keeps a batch within the API's timeout on a slow disk.
const BATCH_ITEMS_MAX: usize = 128;

/// An item, or the reason why it cannot be sent.
pub(super) type Planned = (Key, Result<Action, Failure>);

#[derive(Deserialize)]
struct BatchResult {
    reports: Vec<Report>,
}

impl Import {
    /// Returns the reports in the order of the items.
    pub(super) async fn submit(&mut self, planned: Vec<Planned>) -> Outcome<Vec<(Key, Report)>> {
        let mut failures = Vec::new();
        let mut reports = Vec::new();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;

        for (key, action) in planned {
            let text = action.and_then(|action| encode(&key, action));
            failures.push((key, text.as_ref().err().cloned()));
            let Ok(text) = text else { continue };
            if batch_bytes + text.len() > BATCH_BYTES_MAX || batch.len() == BATCH_ITEMS_MAX {
                reports.extend(self.send_batch(&batch).await?);
                batch.clear();
                batch_bytes = 0;
            }
            batch_bytes += text.len();
            batch.push(text);
        }
        reports.extend(self.send_batch(&batch).await?);

        let mut reports = reports.into_iter().map(|report| {
            let mut report = self.enforce_limits(report);
            // `Rejected` deactivates dependent certificates. A limit or an old node is no reason for that.
            if let Some(Failure::Rejected(reason)) = &report.failure {
                report.failure = Some(Failure::Skipped(reason.clone()));
            }
            report
        });
        let results = failures.into_iter().filter_map(|(key, failure)| {
            Some((key, failure.map(Report::from).or_else(|| reports.next())?))
        });
        Ok(results.collect())
    }

    pub(super) async fn submit_one(
        &mut self,
        key: &Key,
        action: Result<Action, Failure>,
    ) -> Outcome<Report> {
        let mut reports = self.submit(vec![(key.clone(), action)]).await?;
        Ok(reports.pop().map_or_default(|(_, report)| report))
    }

    /// Adds up the resources of a dry run, and rejects those for which the catalog would have no room.
    fn enforce_limits(&mut self, report: Report) -> Report {
        let planned_usage = &mut self.state.position.planned_usage;
        for limit in &report.limits {
            let used = limit.used + planned_usage.get(&limit.unit).copied().unwrap_or(0);
            if limit.needed > 0 && used + limit.needed > limit.max {
                let reason = format!(
                    "the catalog is full: it holds at most {} {}",
                    limit.max, limit.unit
                );
                return Failure::Rejected(reason).into();
            }
        }

        for limit in &report.limits {
            *planned_usage.entry(limit.unit.clone()).or_default() += limit.needed;
        }
        report
    }

    async fn send_batch(&self, batch: &[String]) -> Outcome<Vec<Report>> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }

        let body = format!(
            r#"{{"run":{},"items":[{}]}}"#,
            json!(self.run),
            batch.join(",")
        );
        let response = match self
            .send(
                Method::POST,
                &["api", "v1", "imports", "aws"],
                &[],
                Some(body),
            )
            .await
        {
            Err(CommandError::Refused { detail, .. }) if detail.contains("unknown field `run`") => {
                let reason = "the node runs release 0.3: upgrade it, or import with the `umbel` program of that release";
                return Err(CommandError::Incomplete(reason.to_owned()));
            },
            response => response?,
        };

        match serde_json::from_value(response) {
            Ok(BatchResult { reports }) if reports.len() == batch.len() => Ok(reports),
            Ok(_) | Err(_) => Err(CommandError::Incomplete(
                "the cluster's response does not have a report for each item".to_owned(),
            )),
        }
    }

    /// Returns one page of a collection, and the cursor of the next one.
    pub(super) async fn local_page(
        &self,
        collection: &str,
        cursor: Option<String>,
    ) -> Outcome<(Vec<Value>, Option<String>)> {
        let mut query = vec![("limit", "1000".to_owned())];
        query.extend(cursor.map(|cursor| ("cursor", cursor)));
        let page = self
            .send(Method::GET, &["api", "v1", collection], &query, None)
            .await?;
        let next = at(&page, "/next").as_str().map(str::to_owned);
        Ok((items(&page, "items").cloned().collect(), next))
    }

    pub(super) async fn local_list(&self, collection: &str) -> Outcome<Vec<Value>> {
        let (mut items, mut cursor) = self.local_page(collection, None).await?;
        while cursor.is_some() {
            let (page, next) = self.local_page(collection, cursor).await?;
            items.extend(page);
            cursor = next;
        }
        Ok(items)
    }

    /// Retries while the cluster is busy or unreachable.
    async fn send(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
    ) -> Outcome<Value> {
        let mut attempt = 0;
        loop {
            match Box::pin(
                self.client
                    .send(method.clone(), path, query, body.clone(), None),
            )
            .await
            {
                Err(
                    CommandError::NoResponse { .. }
                    | CommandError::Refused {
                        status: 429 | 500..,
                        ..
                    },
                ) if attempt <= ATTEMPTS => sleep(BACKOFF.delay(attempt, 0)).await,
                result => return result,
            }
            attempt += 1;
        }
    }
}

fn encode(key: &Key, action: Action) -> Result<String, Failure> {
    let item = Item {
        key: key.clone(),
        action,
    };
    let text = serde_json::to_string(&item).map_err(Failure::rejected)?;
    if text.len() > BATCH_BYTES_MAX {
        return Err(Failure::Skipped(
            "it is larger than 100 KiB with its metadata".to_owned(),
        ));
    }
    Ok(text)
}
