//! The Postgres and `TimescaleDB` sink: one row per reading, upserted from arrays.
//!
//! It uses no named prepared statements and no session state, so it works through a connection
//! pooler. The only user or device input that is interpolated into SQL is the schema name, which is
//! limited to lowercase letters, digits and `_`.

mod names;
mod partitions;
mod rows;
mod schema;

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::{Client, Config, Error, NoTls, config::SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;
use umbel_core::sinks::Postgres;

use self::{names::NameTable, partitions::Partitions, schema::Tables};
use crate::{
    classify::ErrorClass,
    connection::{Connection, InFlightRecord, Outcome, SendError},
    f2,
    queue::Queue,
    record::Body,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for all statements of a batch or migration.
const BATCH_TIMEOUT: Duration = Duration::from_mins(1);
const MAINTENANCE_INTERVAL: Duration = Duration::from_hours(1);
/// Limit on future timestamps, which would create their own partitions or chunks.
const AHEAD_MAX: Duration = Duration::from_hours(48);
/// Attempts for a record whose error could also be the server's.
const ATTEMPTS: u32 = 5;

/// A connection and the cached state of its tables.
pub(crate) struct Database {
    target: Postgres,
    queue: Arc<Queue>,
    client: Client,
    /// The task that drives the connection.
    connection_task: AbortOnDropHandle<()>,
    tables: Tables,
    /// Set if Umbel manages the table's partitions.
    partitions: Option<Partitions>,
    devices: NameTable,
    metrics: NameTable,
    next_maintenance_at: Instant,
}

/// Opens a connection within the timeout. It ends when the handle is dropped.
pub(crate) async fn log_in(
    target: &Postgres,
    tls: Option<ClientConfig>,
) -> Result<(Client, AbortOnDropHandle<()>), String> {
    let address = &target.address;
    let result = timeout(CONNECT_TIMEOUT, Box::pin(open(target, tls))).await;
    let result = result.map_err(|_elapsed| format!("Postgres at {address} does not answer"))?;
    result.map_err(|error| {
        format!(
            "no connection to Postgres at {address}: {}",
            describe_error(&error)
        )
    })
}

impl Database {
    /// Connects, and brings the tables up to date.
    pub(crate) async fn connect(
        target: Postgres,
        tls: Option<ClientConfig>,
        queue: Arc<Queue>,
    ) -> Result<Self, String> {
        let (client, connection_task) = log_in(&target, tls).await?;
        let mut database = Self {
            tables: Tables::for_target(&target),
            target,
            queue,
            client,
            connection_task,
            partitions: None,
            devices: NameTable::new("devices"),
            metrics: NameTable::new("metrics"),
            next_maintenance_at: Instant::now(),
        };

        let result = timeout(BATCH_TIMEOUT, Box::pin(database.prepare())).await;
        let result = result.unwrap_or_else(|_elapsed| Err("no answer in time".to_owned()));
        let schema = &database.target.schema;
        result.map_err(|error| {
            format!("the tables in the schema `{schema}` cannot be created: {error}")
        })?;

        Box::pin(database.maintain()).await;
        Ok(database)
    }

    async fn prepare(&mut self) -> Result<(), String> {
        match self.tables.migrate(&self.client).await? {
            schema::Storage::Partitions => {
                let partitions =
                    Partitions::find(&self.client, &self.tables, self.queue.host.now());
                self.partitions = Some(partitions.await.map_err(|error| describe_error(&error))?);
            },
            schema::Storage::Hypertable => {
                if let Err(reason) = self.tables.set_policies(&self.client, &self.target).await {
                    self.queue
                        .stats
                        .record_error(&format!("TimescaleDB did not accept a policy: {reason}"));
                }
            },
            schema::Storage::Foreign => {},
        }
        Ok(())
    }

    /// Creates tomorrow's partition and applies the retention. A long query can block both, and
    /// must not delay inserts, so a failure is only reported and retried in an hour.
    async fn maintain(&mut self) {
        self.next_maintenance_at = Instant::now() + MAINTENANCE_INTERVAL;
        let now = self.queue.host.now();
        let retention = self.target.retention;
        let maintenance = timeout(BATCH_TIMEOUT, async {
            if let Some(partitions) = &mut self.partitions {
                partitions
                    .maintain(&self.client, &self.tables, now, retention)
                    .await?;
            }
            match retention.filter(|_| self.target.ids.is_none()) {
                Some(retention) => self.tables.expire_events(&self.client, retention).await,
                None => Ok(()),
            }
        });

        let reason = match Box::pin(maintenance).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => describe_error(&error),
            Err(_elapsed) => "no answer in time".to_owned(),
        };
        self.queue.stats.record_error(&format!(
            "partitions or the retention are not up to date: {reason}"
        ));
    }

    /// Returns the outcome of a record that must not be sent.
    fn precheck(&self, item: &InFlightRecord) -> Option<Outcome> {
        let Body::Report(report, topic) = &item.record.body else {
            return Some(Outcome::Skipped);
        };

        let now = self.queue.host.now();
        if report.at > now + AHEAD_MAX {
            let reason = format!(
                "its time is {}, more than two days ahead",
                report.at.rfc3339()
            );
            return Some(Outcome::Refused(reason));
        }

        let is_expired = self
            .target
            .retention
            .is_some_and(|retention| now.since(report.at) > retention);
        let ids = self.target.ids.as_ref();
        let has_no_datapoints = ids.is_some_and(|ids| {
            f2::points(report, topic, item.record.row_ids.as_ref(), ids).is_empty()
        });
        (is_expired || has_no_datapoints).then_some(Outcome::Skipped)
    }

    /// Writes a batch. Bisects a rejected batch to isolate the offending records.
    async fn send_all(&mut self, items: &mut [InFlightRecord]) -> Result<(), String> {
        for item in items.iter_mut() {
            item.outcome = self.precheck(item);
        }

        let mut parts = vec![items];
        while let Some(part) = parts.pop() {
            let result = timeout(BATCH_TIMEOUT, Box::pin(self.write(part))).await;
            let outcome = match result.map_err(|_elapsed| "Postgres does not answer".to_owned())? {
                Ok(()) => Outcome::Delivered,
                Err(error)
                    if part.len() == 1 && classify_error(&error) == ErrorClass::DeadLetter =>
                {
                    Outcome::Refused(describe_error(&error))
                },
                Err(error)
                    if part.len() == 1 || classify_error(&error) == ErrorClass::RetryLater =>
                {
                    let reason = describe_error(&error);
                    if let ([item], ErrorClass::Suspect) = (part, classify_error(&error)) {
                        item.record_failure(&reason, ATTEMPTS);
                    }
                    return Err(format!("Postgres did not accept the rows: {reason}"));
                },
                Err(_) => {
                    let (first_half, second_half) = part.split_at_mut(part.len() / 2);
                    parts.extend([second_half, first_half]);
                    continue;
                },
            };
            for item in part {
                item.outcome.get_or_insert_with(|| outcome.clone());
            }
        }
        Ok(())
    }
}

impl Connection for Database {
    fn batch_max(&self) -> usize {
        1000
    }

    fn linger(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(async move {
            if Instant::now() >= self.next_maintenance_at {
                Box::pin(self.maintain()).await;
            }
            Ok(self.send_all(items).await?)
        })
    }

    /// Resolves when maintenance is due, so that an idle sink runs it on reconnect.
    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            drop(timeout_at(self.next_maintenance_at, &mut self.connection_task).await);
        })
    }
}

async fn open(
    target: &Postgres,
    tls: Option<ClientConfig>,
) -> Result<(Client, AbortOnDropHandle<()>), Error> {
    let mut config = Config::new();
    config
        .host(&target.address.host)
        .port(target.address.port)
        .dbname(&target.database)
        .user(&target.username)
        .application_name("umbel")
        .keepalives_idle(Duration::from_secs(30))
        .ssl_mode(if tls.is_some() {
            SslMode::Require
        } else {
            SslMode::Disable
        });
    if let Some(password) = &target.password {
        config.password(password.expose());
    }

    // The next request on the client reports the connection error.
    let (client, connection) = if let Some(tls) = tls {
        let (client, connection) = Box::pin(config.connect(MakeRustlsConnect::new(tls))).await?;
        (client, tokio::spawn(async { drop(connection.await) }))
    } else {
        let (client, connection) = Box::pin(config.connect(NoTls)).await?;
        (client, tokio::spawn(async { drop(connection.await) }))
    };
    Ok((client, AbortOnDropHandle::new(connection)))
}

/// Classifies an error. A check violation without a constraint name means that the partition was
/// dropped. The retry recreates it.
fn classify_error(error: &Error) -> ErrorClass {
    match error.as_db_error() {
        Some(error) if error.code().code() != "23514" || error.constraint().is_some() => {
            ErrorClass::from_postgres(error.code().code())
        },
        Some(_) | None => ErrorClass::RetryLater,
    }
}

/// Formats an error for operators. Omits the server's details, which quote rows: permission to view
/// a sink does not imply permission to view devices.
fn describe_error(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(db_error), _) => format!("{} ({})", db_error.message(), db_error.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
