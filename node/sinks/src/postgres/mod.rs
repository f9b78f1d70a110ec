//! Readings into Postgres or `TimescaleDB`: a row for each, upserted as arrays.
//!
//! No statement is prepared by name and no state is kept in a session, so a pooler may stand in between. Of what people and
//! devices wrote only the name of the schema becomes part of a statement, and it has small letters, digits and `_` only.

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

use self::{names::Names, partitions::Partitions, schema::Tables};
use crate::{
    classify::Verdict,
    connection::{Connection, Failure, Item, Outcome},
    f2,
    queue::Queue,
    record::Body,
};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// For all statements of a batch, or of a migration.
const DONE_WITHIN: Duration = Duration::from_mins(1);
const UPKEEP_EVERY: Duration = Duration::from_hours(1);
/// A row of a later time would get a partition or a chunk of its own.
const AHEAD_MAX: Duration = Duration::from_hours(48);
/// Attempts for a record whose error could also be the server's.
const ATTEMPTS: u32 = 5;

/// A connection, and what is known of the tables behind it.
pub(crate) struct Database {
    target: Postgres,
    queue: Arc<Queue>,
    client: Client,
    /// Ends when the connection does.
    socket: AbortOnDropHandle<()>,
    tables: Tables,
    /// If the table has partitions of ours.
    partitions: Option<Partitions>,
    devices: Names,
    metrics: Names,
    upkeep_at: Instant,
}

/// Opens a connection within the timeout. It ends when the handle is dropped.
pub(crate) async fn log_in(
    target: &Postgres,
    tls: Option<ClientConfig>,
) -> Result<(Client, AbortOnDropHandle<()>), String> {
    let address = &target.address;
    let opened = timeout(CONNECT_WITHIN, Box::pin(open(target, tls))).await;
    let opened = opened.map_err(|_late| format!("Postgres at {address} does not answer"))?;
    opened.map_err(|error| {
        format!(
            "no connection to Postgres at {address}: {}",
            explain(&error)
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
        let (client, socket) = log_in(&target, tls).await?;
        let mut database = Self {
            tables: Tables::of(&target),
            target,
            queue,
            client,
            socket,
            partitions: None,
            devices: Names::new("devices"),
            metrics: Names::new("metrics"),
            upkeep_at: Instant::now(),
        };
        let prepared = timeout(DONE_WITHIN, Box::pin(database.prepare())).await;
        let prepared = prepared.unwrap_or_else(|_late| Err("no answer in time".to_owned()));
        let schema = &database.target.schema;
        prepared.map_err(|why| {
            format!("the tables in the schema `{schema}` cannot be created: {why}")
        })?;
        Box::pin(database.upkeep()).await;
        Ok(database)
    }

    async fn prepare(&mut self) -> Result<(), String> {
        match self.tables.migrate(&self.client).await? {
            schema::Storage::Partitions => {
                let found = Partitions::find(&self.client, &self.tables, self.queue.host.now());
                self.partitions = Some(found.await.map_err(|error| explain(&error))?);
            },
            schema::Storage::Hypertable => {
                if let Err(why) = self.tables.set_policies(&self.client, &self.target).await {
                    self.queue
                        .stats
                        .note(&format!("TimescaleDB did not accept a policy: {why}"));
                }
            },
            schema::Storage::Foreign => {},
        }
        Ok(())
    }

    /// Makes tomorrow's partition, and deletes what is older than the retention. Both may have to wait for somebody's long
    /// query, and rows must not: what fails is told, and tried again in an hour.
    async fn upkeep(&mut self) {
        self.upkeep_at = Instant::now() + UPKEEP_EVERY;
        let (now, retention) = (self.queue.host.now(), self.target.retention);
        let done = timeout(DONE_WITHIN, async {
            if let Some(partitions) = &mut self.partitions {
                partitions
                    .upkeep(&self.client, &self.tables, now, retention)
                    .await?;
            }
            match retention.filter(|_| self.target.ids.is_none()) {
                Some(retention) => self.tables.expire_events(&self.client, retention).await,
                None => Ok(()),
            }
        });
        let why = match Box::pin(done).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => explain(&error),
            Err(_late) => "no answer in time".to_owned(),
        };
        self.queue.stats.note(&format!(
            "partitions or the retention are not up to date: {why}"
        ));
    }

    /// What becomes of a record without being sent.
    fn screen(&self, item: &Item) -> Option<Outcome> {
        let Body::Report(report, topic) = &item.record.body else {
            return Some(Outcome::Skipped);
        };
        let now = self.queue.host.now();
        if report.at > now + AHEAD_MAX {
            let why = format!(
                "its time is {}, more than two days ahead",
                report.at.rfc3339()
            );
            return Some(Outcome::Refused(why));
        }
        let is_expired = self
            .target
            .retention
            .is_some_and(|kept| now.since(report.at) > kept);
        let ids = self.target.ids.as_ref();
        let is_unknown = ids
            .is_some_and(|ids| f2::points(report, topic, item.record.ids.as_ref(), ids).is_empty());
        (is_expired || is_unknown).then_some(Outcome::Skipped)
    }

    /// Halves what is refused until the records at fault are alone.
    async fn send_all(&mut self, items: &mut [Item]) -> Result<(), String> {
        for item in items.iter_mut() {
            item.outcome = self.screen(item);
        }
        let mut parts = vec![items];
        while let Some(part) = parts.pop() {
            let written = timeout(DONE_WITHIN, Box::pin(self.write(part))).await;
            let outcome = match written.map_err(|_late| "Postgres does not answer".to_owned())? {
                Ok(()) => Outcome::Delivered,
                Err(error) if part.len() == 1 && verdict(&error) == Verdict::DeadLetter => {
                    Outcome::Refused(explain(&error))
                },
                Err(error) if part.len() == 1 || verdict(&error) == Verdict::RetryLater => {
                    let why = explain(&error);
                    if let ([item], Verdict::Suspect) = (part, verdict(&error)) {
                        item.suspect(&why, ATTEMPTS);
                    }
                    return Err(format!("Postgres did not accept the rows: {why}"));
                },
                Err(_) => {
                    let (earlier, later) = part.split_at_mut(part.len() / 2);
                    parts.extend([later, earlier]);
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

    fn send<'a>(&'a mut self, items: &'a mut [Item]) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            if Instant::now() >= self.upkeep_at {
                Box::pin(self.upkeep()).await;
            }
            Ok(self.send_all(items).await?)
        })
    }

    /// A new connection does the upkeep of a sink that has nothing to send.
    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(timeout_at(self.upkeep_at, &mut self.socket).await) })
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
    // Why a connection ended is told to whoever uses it next.
    let (client, socket) = if let Some(tls) = tls {
        let (client, socket) = Box::pin(config.connect(MakeRustlsConnect::new(tls))).await?;
        (client, tokio::spawn(async { drop(socket.await) }))
    } else {
        let (client, socket) = Box::pin(config.connect(NoTls)).await?;
        (client, tokio::spawn(async { drop(socket.await) }))
    };
    Ok((client, AbortOnDropHandle::new(socket)))
}

/// A row without a partition has the code of a constraint and no name of one: somebody dropped it, and it is made again.
fn verdict(error: &Error) -> Verdict {
    match error.as_db_error() {
        Some(error) if error.code().code() != "23514" || error.constraint().is_some() => {
            Verdict::of_postgres(error.code().code())
        },
        Some(_) | None => Verdict::RetryLater,
    }
}

/// For people. The server's details are left out: they quote rows, and whoever sees a sink need not see devices.
fn explain(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(said), _) => format!("{} ({})", said.message(), said.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
