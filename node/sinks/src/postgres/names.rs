//! Devices and metrics have numbers in the table of readings, and their names in tables of their own.

use std::collections::{BTreeSet, HashMap};

use tokio_postgres::{Client, Error, types::Type};

/// Names that are remembered; with more it begins anew.
const KNOWN_MAX: usize = 1_000_000;

/// One of these tables, as far as it was needed.
pub(super) struct Names {
    table: &'static str,
    known: HashMap<Box<str>, i32>,
}

impl Names {
    pub(super) fn new(table: &'static str) -> Self {
        Self {
            table,
            known: HashMap::new(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<i32> {
        self.known.get(name).copied()
    }

    /// Makes all of these known, and gives those a number that have none.
    pub(super) async fn learn(
        &mut self,
        client: &Client,
        schema: &str,
        mut names: BTreeSet<&str>,
    ) -> Result<(), Error> {
        if self.known.len() > KNOWN_MAX {
            self.known.clear();
        }
        names.retain(|name| !self.known.contains_key(*name));
        if names.is_empty() {
            return Ok(());
        }
        // In one order on every node, so that two do not wait for each other. A conflict would use up a number.
        let (names, table) = (Vec::from_iter(names), format!("{schema}.{}", self.table));
        let insert = format!(
            "INSERT INTO {table} (name) SELECT new.name FROM unnest($1) AS new (name) \
             WHERE NOT EXISTS (SELECT FROM {table} old WHERE old.name = new.name) ORDER BY new.name ON CONFLICT DO NOTHING"
        );
        client
            .execute_typed(&insert, &[(&names, Type::TEXT_ARRAY)])
            .await?;
        let select = format!("SELECT name, id FROM {table} WHERE name = ANY ($1)");
        for row in client
            .query_typed(&select, &[(&names, Type::TEXT_ARRAY)])
            .await?
        {
            self.known
                .insert(row.try_get::<_, &str>(0)?.into(), row.try_get(1)?);
        }
        Ok(())
    }
}
