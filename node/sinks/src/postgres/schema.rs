//! Tables and migrations. All nodes connect concurrently, so schema changes take a lock.

use std::time::Duration;

use tokio_postgres::{Client, Error, Row, types::Type};
use umbel_core::sinks::Postgres;

use super::describe_error;

/// Takes the advisory lock ("umbel" in ASCII) until the transaction ends. The timeouts end an
/// abandoned transaction, and keep DDL from waiting long for another query, because inserts queue
/// behind it.
pub(super) const LOCK: &str = "SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL client_min_messages = warning; \
    SELECT pg_advisory_xact_lock(504346338668); SET LOCAL lock_timeout = '2s'";

/// Migration steps. Never change a released step. `{schema}` is the schema, and `{partitioning}` is
/// the partition clause of the readings table.
const UMBEL_MIGRATIONS: &[&str] = &[include_str!("umbel_1.sql")];
const F2_MIGRATIONS: &[&str] = &[include_str!("f2_1.sql")];

/// How the table of readings is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    /// Daily partitions that Umbel creates and drops.
    Partitions,
    /// Managed by `TimescaleDB`.
    Hypertable,
    /// Managed externally. Umbel only writes rows.
    Foreign,
}

/// The tables of one sink.
pub(super) struct Tables {
    /// Quoted schema name.
    pub(super) schema: String,
    /// Name of the readings table.
    pub(super) name: &'static str,
    is_f2: bool,
}

impl Tables {
    pub(super) fn for_target(target: &Postgres) -> Self {
        let is_f2 = target.ids.is_some();
        Self {
            schema: format!("\"{}\"", target.schema),
            name: if is_f2 { "decoded_data" } else { "readings" },
            is_f2,
        }
    }

    pub(super) fn readings(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    pub(super) fn partition(&self, suffix: &str) -> String {
        format!("{}_{suffix}", self.readings())
    }

    pub(super) const fn time_column(&self) -> &'static str {
        if self.is_f2 { "timestamp" } else { "time" }
    }

    /// Applies the missing migrations atomically. Needs no `CREATE` privilege if none is missing.
    pub(super) async fn migrate(&self, client: &Client) -> Result<Storage, String> {
        let to_message = |error| describe_error(&error);
        let migrations = if self.is_f2 {
            F2_MIGRATIONS
        } else {
            UMBEL_MIGRATIONS
        };

        client
            .batch_execute(&format!("BEGIN; {LOCK}"))
            .await
            .map_err(to_message)?;
        let (version, storage) = match self.stored_version(client).await.map_err(to_message)? {
            Some(stored) => stored,
            None if !self
                .table_exists(client, self.name)
                .await
                .map_err(to_message)? =>
            {
                let has_timescale = timescale_schema(client)
                    .await
                    .map_err(to_message)?
                    .is_some();
                (
                    0,
                    if has_timescale {
                        Storage::Hypertable
                    } else {
                        Storage::Partitions
                    },
                )
            },
            None if self.is_f2 => (migrations.len(), Storage::Foreign),
            None => {
                return Err(format!(
                    "its table `{}` was not created by Umbel: choose another `schema`",
                    self.name
                ));
            },
        };

        // Migrations only add, so this release can use the tables of a later one.
        if let Some(pending_migrations) = migrations
            .get(version..)
            .filter(|pending_migrations| !pending_migrations.is_empty())
        {
            let migration = self.apply_migrations(client, version, pending_migrations, storage);
            migration.await.map_err(to_message)?;
        }
        client.batch_execute("COMMIT").await.map_err(to_message)?;
        Ok(storage)
    }

    async fn stored_version(&self, client: &Client) -> Result<Option<(usize, Storage)>, Error> {
        if !self.table_exists(client, "umbel_migrations").await? {
            return Ok(None);
        }
        let query = format!(
            "SELECT version, hypertable FROM {}.umbel_migrations WHERE name = $1",
            self.schema
        );
        let row = client
            .query_typed_opt(&query, &[(&self.name, Type::TEXT)])
            .await?;

        let parse_row = |row: Row| {
            let version = row.try_get::<_, i32>(0)?.try_into().unwrap_or_default();
            let storage = if row.try_get(1)? {
                Storage::Hypertable
            } else {
                Storage::Partitions
            };
            Ok((version, storage))
        };
        row.map(parse_row).transpose()
    }

    async fn table_exists(&self, client: &Client, table: &str) -> Result<bool, Error> {
        // A query sees tables created while we waited for the lock, whereas `to_regclass` may use a
        // cache.
        let query = "SELECT FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relname = $2";
        let schema = self.schema.trim_matches('"');
        let rows = client
            .query_typed(query, &[(&schema, Type::TEXT), (&table, Type::TEXT)])
            .await?;
        Ok(!rows.is_empty())
    }

    async fn apply_migrations(
        &self,
        client: &Client,
        version: usize,
        migrations: &[&str],
        storage: Storage,
    ) -> Result<(), Error> {
        let schema = &self.schema;
        let name = self.name;
        let time_column = self.time_column();
        let mut statements = Vec::new();

        // `IF NOT EXISTS` needs the privilege to create schemas even if the schema exists.
        let query = "SELECT FROM pg_namespace WHERE nspname = $1";
        if client
            .query_typed(query, &[(&schema.trim_matches('"'), Type::TEXT)])
            .await?
            .is_empty()
        {
            statements.push(format!("CREATE SCHEMA {schema}"));
        }
        statements.push(format!(
            "CREATE TABLE IF NOT EXISTS {schema}.umbel_migrations \
             (name text PRIMARY KEY, version integer NOT NULL, hypertable boolean NOT NULL, policies text NOT NULL DEFAULT '')"
        ));

        let is_hypertable = storage == Storage::Hypertable;
        let partitioning = if is_hypertable {
            String::new()
        } else {
            format!("PARTITION BY RANGE (\"{time_column}\")")
        };
        let render = |migration: &&str| {
            migration
                .replace("{schema}", schema)
                .replace("{partitioning}", &partitioning)
        };
        statements.extend(migrations.iter().map(render));
        if is_hypertable && version == 0 {
            let extension = timescale_schema(client).await?.unwrap_or_default();
            statements.push(format!(
                "SELECT {extension}.create_hypertable('{schema}.{name}', '{time_column}', chunk_time_interval => INTERVAL '1 day')"
            ));
        }

        statements.push(format!(
            "INSERT INTO {schema}.umbel_migrations VALUES ('{name}', {}, {is_hypertable}) \
             ON CONFLICT (name) DO UPDATE SET version = excluded.version",
            version + migrations.len()
        ));
        client.batch_execute(&statements.join(";\n")).await
    }

    /// Applies the sink's retention and compression policies if they changed. They are independent,
    /// and writes need neither: the Apache edition of `TimescaleDB` has no policies.
    pub(super) async fn set_policies(
        &self,
        client: &Client,
        target: &Postgres,
    ) -> Result<(), String> {
        let to_message = |error| describe_error(&error);
        let schema = &self.schema;
        let name = self.name;
        let table = self.readings();
        let to_sql_interval = |span: Duration| format!("INTERVAL '{} seconds'", span.as_secs());
        let retention_seconds = target.retention.map_or(0, |span| span.as_secs());
        let compress_after = target.compress_after;
        let desired_policies = format!(
            "retention {retention_seconds}, compression {}",
            compress_after.as_secs()
        );

        let query = format!("SELECT policies FROM {schema}.umbel_migrations WHERE name = '{name}'");
        let stored_policies = client
            .query_typed_one(&query, &[])
            .await
            .map_err(to_message)?;
        let stored_policies: String = stored_policies.try_get(0).map_err(to_message)?;
        if stored_policies == desired_policies {
            return Ok(());
        }

        let extension = timescale_schema(client)
            .await
            .map_err(to_message)?
            .unwrap_or_default();
        let policy_statement = |kind: &str, after: Option<Duration>| {
            let add_statement = after.map(|after| {
                format!(
                    "SELECT {extension}.add_{kind}_policy('{table}', {})",
                    to_sql_interval(after)
                )
            });
            let add_statement = add_statement.unwrap_or_default();
            format!(
                "SELECT {extension}.remove_{kind}_policy('{table}', if_exists => true); {add_statement}"
            )
        };
        let mut statements = vec![policy_statement("retention", target.retention)];

        // These settings cannot be repeated once a chunk is compressed.
        if stored_policies.is_empty() {
            let series_column = if self.is_f2 {
                "datapoint_id"
            } else {
                "metric_id"
            };
            let time_column = self.time_column();
            statements.push(format!(
                "ALTER TABLE {table} SET (timescaledb.compress, timescaledb.compress_segmentby = 'device_id, {series_column}', \
                 timescaledb.compress_orderby = '\"{time_column}\" DESC')"
            ));
        }
        statements.push(policy_statement("compression", Some(compress_after)));

        let mut outcome = Ok(());
        for statement in statements {
            let result = client.batch_execute(&format!("{LOCK}; {statement}")).await;
            outcome = outcome.and(result);
        }
        outcome.map_err(to_message)?;

        let update = format!(
            "UPDATE {schema}.umbel_migrations SET policies = '{desired_policies}' WHERE name = '{name}'"
        );
        client.batch_execute(&update).await.map_err(to_message)
    }

    /// Deletes expired events. They are far fewer than readings, so their table is not partitioned.
    pub(super) async fn expire_events(
        &self,
        client: &Client,
        retention: Duration,
    ) -> Result<(), Error> {
        let schema = &self.schema;
        let seconds = retention.as_secs();
        let statement = format!(
            "{LOCK}; DELETE FROM {schema}.events WHERE time < now() - INTERVAL '{seconds} seconds'"
        );
        client.batch_execute(&statement).await
    }
}

/// Returns the quoted schema of `TimescaleDB`, if it is installed. Calls are qualified with it, so
/// that another user's function with the same name cannot run with our privileges.
async fn timescale_schema(client: &Client) -> Result<Option<String>, Error> {
    let query = "SELECT quote_ident(nspname) FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace \
                 WHERE extname = 'timescaledb'";
    let row = client.query_typed_opt(query, &[]).await?;
    row.map(|row| row.try_get(0)).transpose()
}
