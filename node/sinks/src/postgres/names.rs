//! Lookup tables that map device and metric names to the numeric IDs in the readings table.

use std::collections::{BTreeSet, HashMap};

use tokio_postgres::{Client, Error, types::Type};

/// One of these tables, as far as the current batch needs it. IDs are not cached, because users truncate these tables.
pub(super) struct NameTable {
    table: &'static str,
    ids: HashMap<Box<str>, i32>,
}

impl NameTable {
    pub(super) fn new(table: &'static str) -> Self {
        Self {
            table,
            ids: HashMap::new(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<i32> {
        self.ids.get(name).copied()
    }

    /// Loads the IDs of these names, and inserts the missing names.
    pub(super) async fn resolve(
        &mut self,
        client: &Client,
        schema: &str,
        mut names: BTreeSet<&str>,
    ) -> Result<(), Error> {
        self.ids.clear();
        let table = format!("{schema}.{}", self.table);
        self.select(client, &table, &names).await?;
        names.retain(|name| !self.ids.contains_key(*name));
        if names.is_empty() {
            return Ok(());
        }

        // Insert in sorted order to avoid deadlocks between nodes.
        let insert = format!(
            "INSERT INTO {table} (name) SELECT new.name FROM unnest($1) AS new (name) ORDER BY new.name ON CONFLICT DO NOTHING"
        );
        let new_names = Vec::from_iter(&names);
        client
            .execute_typed(&insert, &[(&new_names, Type::TEXT_ARRAY)])
            .await?;
        self.select(client, &table, &names).await
    }

    async fn select(
        &mut self,
        client: &Client,
        table: &str,
        names: &BTreeSet<&str>,
    ) -> Result<(), Error> {
        let select = format!("SELECT name, id FROM {table} WHERE name = ANY ($1)");
        let names = Vec::from_iter(names);
        for row in client
            .query_typed(&select, &[(&names, Type::TEXT_ARRAY)])
            .await?
        {
            self.ids
                .insert(row.try_get::<_, &str>(0)?.into(), row.try_get(1)?);
        }
        Ok(())
    }
}
