//! Lists the keys of the writes that the cluster has stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{
    DataLoad,
    check::DataKind,
    writer::{CHANGED, content, is_temporary, key, meter},
};
use crate::{
    cluster::nodes::Nodes,
    site::{LiveNode, NodeHandle},
};

type Keys = BTreeSet<String>;

pub(super) struct Reader<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) load: &'a DataLoad,
}

impl Reader<'_> {
    /// Returns the keys that every node serves. Each attachment is read through one node only.
    pub(super) async fn read(&self, kind: DataKind) -> Result<Keys> {
        let live_nodes: Vec<_> = self
            .nodes
            .handles
            .iter()
            .filter_map(NodeHandle::live)
            .collect();
        let mut keys_by_node = Vec::new();
        for node in &live_nodes {
            keys_by_node.push(match kind {
                DataKind::Sample => self.samples(node).await?,
                DataKind::CatalogChange => self.catalog_changes(node).await?,
                DataKind::AuditEntry => self.audit_entries(node).await?,
                DataKind::Attachment => return self.attachments(&live_nodes).await,
                DataKind::SinkRecord => return Ok(self.load.webhook.received()),
            });
        }

        let common_keys = keys_by_node.into_iter().reduce(|a, b| &a & &b);
        common_keys.context("no node is running")
    }

    async fn samples(&self, node: &LiveNode) -> Result<Keys> {
        let mut keys = Keys::new();
        for device in (0..self.load.device_count).map(meter) {
            let path = format!("devices/{device}/history?metric=n&from=-7d");
            let points = self.list(node, &path, "points").await?;
            let values = points
                .iter()
                .filter_map(|point| point.get("value")?.as_f64());

            for n in values {
                let is_new = keys.insert(key(&device, n));
                ensure!(
                    is_new || !self.load.uses_clickhouse,
                    "report {n} of {device} appears twice"
                );
            }
        }
        Ok(keys)
    }

    async fn attachments(&self, live_nodes: &[LiveNode]) -> Result<Keys> {
        let mut keys = Keys::new();
        let paths = self.load.journal.writes(DataKind::Attachment).into_keys();
        for (path, node) in paths.zip(live_nodes.iter().cycle()) {
            let response = node.request("GET", &path, None, String::new()).await?;
            // An unavailable node takes seconds to reject each request, so do not try the rest.
            ensure!(response.status < 500, "GET {path}: {}", response.text());
            if response.body == content(&path).as_bytes() {
                keys.insert(path);
            }
        }
        Ok(keys)
    }

    async fn catalog_changes(&self, node: &LiveNode) -> Result<Keys> {
        let sites = self.list(node, "sites?limit=500", "items").await?;
        let writes = self.load.journal.writes(DataKind::CatalogChange);
        Ok(applied_changes(&sites, writes.keys()))
    }

    /// Counts entries by site, because a provisional entry does not describe its change.
    async fn audit_entries(&self, node: &LiveNode) -> Result<Keys> {
        // A change that was applied needs an entry even if its client got no response.
        for change in self.catalog_changes(node).await? {
            self.load
                .journal
                .record(&[DataKind::AuditEntry], &change, node);
        }

        let entries = self
            .list(node, "audit?kind=site&limit=500", "items")
            .await?;
        let mut counts = BTreeMap::<_, u32>::new();
        let keys = entries.iter().filter_map(name).map(|site| {
            let count = counts.entry(site).or_default();
            *count += 1;
            key(site, count)
        });
        Ok(keys.collect())
    }

    /// Reads the array `field` from all pages.
    async fn list(&self, node: &LiveNode, path: &str, field: &str) -> Result<Vec<Value>> {
        let token = fs::read_to_string(self.nodes.data_dir(node.node).join("local-admin-token"))?;
        let mut all_items = Vec::new();
        let mut next_url = Some(path.to_owned());
        while let Some(url) = next_url {
            let page = node.request_ok("GET", &url, Some(token.trim()), String::new());
            let page = page.await?;
            let items = page.get(field).and_then(Value::as_array);
            all_items.extend_from_slice(items.with_context(|| format!("{url} has no `{field}`"))?);
            let cursor = page.get("next").and_then(Value::as_str);
            next_url = cursor.map(|cursor| format!("{path}&cursor={cursor}"));
        }
        Ok(all_items)
    }
}

fn name(item: &Value) -> Option<&str> {
    item.get("name")?.as_str()
}

/// Infers from the final list of sites which changes were applied.
fn applied_changes<'a>(sites: &[Value], acknowledged: impl Iterator<Item = &'a String>) -> Keys {
    let mut keys = Keys::new();
    for site in sites {
        let name = name(site).unwrap_or_default();
        keys.insert(key(name, 1));
        if site
            .pointer("/spec/description")
            .is_some_and(|text| text == CHANGED)
        {
            keys.insert(key(name, 2));
        }
    }

    for (site, _) in acknowledged.filter_map(|change| change.split_once('#')) {
        if is_temporary(site) && !keys.contains(&key(site, 1)) {
            keys.extend([key(site, 1), key(site, 2)]);
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lost_creation_change_or_deletion_of_a_site_is_detected() {
        let names = ["s-0", "s-1", "s-2", "s-3", "s-4"];
        let acknowledged: Keys = names
            .iter()
            .flat_map(|site| [key(site, 1), key(site, 2)])
            .collect();
        let sites = [("s-1", CHANGED), ("s-2", "created"), ("s-3", "created")]
            .map(|(name, text)| json!({ "name": name, "spec": { "description": text } }));
        let applied = applied_changes(&sites, acknowledged.iter());
        let lost: Vec<_> = acknowledged.difference(&applied).collect();
        assert_eq!(lost, ["s-2#2", "s-3#2", "s-4#1", "s-4#2"]);
    }
}
