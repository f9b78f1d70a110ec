//! Partitioning without `TimescaleDB`: one partition per UTC day, and a catch-all for earlier
//! times, so that a device whose clock is years behind creates no tables.

use std::{collections::BTreeSet, time::Duration};

use tokio_postgres::{Client, Error, types::Type};
use umbel_core::time::Timestamp;

use super::schema::{LOCK, Tables};

const DAY_MILLIS: u64 = 86_400_000;
/// Number of past days that get their own partitions in a new table.
const DAYS_BACK: u64 = 31;
/// Marks the name of the catch-all partition.
const CATCH_ALL_MARKER: &str = "before_";

/// Days since 1970.
pub(super) const fn day(at: Timestamp) -> u64 {
    at.millis() / DAY_MILLIS
}

/// The existing partitions.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    /// Earlier days share the catch-all partition.
    first_day: u64,
    days: BTreeSet<u64>,
}

impl Partitions {
    /// Loads the existing partitions, and creates the catch-all if it is missing.
    pub(super) async fn find(
        client: &Client,
        tables: &Tables,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let mut partitions = Self::default();
        client.batch_execute(&format!("BEGIN; {LOCK}")).await?;

        if let Some(first_day) = partitions.reload(client, tables).await? {
            partitions.first_day = first_day;
        } else {
            let default_first = day(now).saturating_sub(DAYS_BACK);
            partitions.first_day = partitions
                .days
                .first()
                .map_or(default_first, |oldest| default_first.min(*oldest));
            let catch_all = partitions.catch_all_name(tables);
            let table = tables.readings();
            let end = day_start(partitions.first_day);
            let statement = format!(
                "CREATE TABLE {catch_all} PARTITION OF {table} FOR VALUES FROM (MINVALUE) TO ('{end}')"
            );
            client.batch_execute(&statement).await?;
        }

        client.batch_execute("COMMIT").await?;
        Ok(partitions)
    }

    /// Creates the partitions for today and tomorrow, and deletes expired data.
    pub(super) async fn maintain(
        &mut self,
        client: &Client,
        tables: &Tables,
        now: Timestamp,
        retention: Option<Duration>,
    ) -> Result<(), Error> {
        let today = day(now);
        self.reload(client, tables).await?;
        self.ensure(client, tables, BTreeSet::from([today, today + 1]))
            .await?;

        let Some(retention) = retention else {
            return Ok(());
        };
        let first_retained_day =
            today.saturating_sub(retention.as_secs().div_ceil(DAY_MILLIS / 1000));
        let retained = self.days.split_off(&first_retained_day);
        for day in std::mem::replace(&mut self.days, retained) {
            let partition = tables.partition(&day_suffix(day));
            client
                .batch_execute(&format!("{LOCK}; DROP TABLE IF EXISTS {partition}"))
                .await?;
        }

        let catch_all = self.catch_all_name(tables);
        let time_column = tables.time_column();
        let start = day_start(first_retained_day);
        client
            .batch_execute(&format!(
                "{LOCK}; DELETE FROM {catch_all} WHERE \"{time_column}\" < '{start}'"
            ))
            .await
    }

    fn catch_all_name(&self, tables: &Tables) -> String {
        tables.partition(&format!("{CATCH_ALL_MARKER}{}", day_suffix(self.first_day)))
    }

    /// Creates the missing partitions for these days.
    pub(super) async fn ensure(
        &mut self,
        client: &Client,
        tables: &Tables,
        days: BTreeSet<u64>,
    ) -> Result<(), Error> {
        for day in days {
            if day < self.first_day || self.days.contains(&day) {
                continue;
            }

            let partition = tables.partition(&day_suffix(day));
            let table = tables.readings();
            let from = day_start(day);
            let to = day_start(day + 1);
            // Statements that are sent together are one transaction. `PARTITION OF` would wait for every reader, such as a dump.
            let statements = format!(
                "{LOCK}; DO $$ BEGIN CREATE TABLE {partition} (LIKE {table} INCLUDING DEFAULTS INCLUDING CONSTRAINTS); \
                 ALTER TABLE {table} ATTACH PARTITION {partition} FOR VALUES FROM ('{from}') TO ('{to}'); \
                 EXCEPTION WHEN duplicate_table THEN NULL; END $$"
            );
            client.batch_execute(&statements).await?;
            self.days.insert(day);
        }
        Ok(())
    }

    /// Reloads the daily partitions and returns the end of the catch-all.
    async fn reload(&mut self, client: &Client, tables: &Tables) -> Result<Option<u64>, Error> {
        let query = "SELECT relname::text FROM pg_class JOIN pg_inherits ON inhrelid = oid WHERE inhparent = to_regclass($1)";
        let rows = client
            .query_typed(query, &[(&tables.readings(), Type::TEXT)])
            .await?;

        let prefix = format!("{}_", tables.name);
        let mut first_day = None;
        self.days.clear();
        for row in rows {
            let suffix = row
                .try_get::<_, &str>(0)?
                .strip_prefix(&prefix)
                .unwrap_or_default();
            self.days.extend(parse(suffix));
            first_day = first_day.or_else(|| parse(suffix.strip_prefix(CATCH_ALL_MARKER)?));
        }
        Ok(first_day)
    }
}

fn day_start(day: u64) -> String {
    Timestamp::from_millis(day * DAY_MILLIS).rfc3339()
}

/// Formats a day like `20270131`.
fn day_suffix(day: u64) -> String {
    day_start(day)
        .chars()
        .filter(char::is_ascii_digit)
        .take(8)
        .collect()
}

fn parse(digits: &str) -> Option<u64> {
    let year = digits.get(..4)?;
    let month = digits.get(4..6)?;
    let day_of_month = digits.get(6..)?;
    Timestamp::parse(&format!("{year}-{month}-{day_of_month}T{:02}:00:00Z", 0)).map(day)
}
