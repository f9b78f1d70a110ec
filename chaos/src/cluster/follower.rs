//! Mirrors all shadows through the change feed, with each request on another node.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::{sync::watch, task::JoinHandle, time::sleep};
use umbel_chaos::mirror::{Mirror, ShadowCopy, Shadows};

use crate::site::{LiveNode, NodeHandle, NodeHandles};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct FollowerTask {
    stop: watch::Sender<bool>,
    task: JoinHandle<Follower>,
}

impl FollowerTask {
    pub(super) fn start(nodes: NodeHandles) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut follower = Follower {
            nodes,
            request_count: 0,
            export_count: 0,
            cursor: None,
            mirror: Mirror::default(),
        };

        let task = tokio::spawn(async move {
            while !*stopped.borrow() {
                // Faults cause errors, and so does a cluster that is not upgraded yet.
                drop(follower.catch_up().await);
                sleep(POLL_INTERVAL).await;
            }
            follower
        });
        Self { stop, task }
    }

    /// Returns the violations. The writers must have stopped.
    pub(super) async fn verify(self, timeout: Duration) -> Result<Vec<String>> {
        self.stop.send_replace(true);
        let mut follower = self.task.await?;

        let started_at = Instant::now();
        let differences = loop {
            let differences = follower.compare().await;
            let differences = differences.unwrap_or_else(|error| vec![format!("G14: {error:#}")]);
            if differences.is_empty() || started_at.elapsed() > timeout {
                break differences;
            }
            sleep(POLL_INTERVAL).await;
        };

        println!(
            "the follower applied {} changes and {} exports",
            follower.mirror.change_count, follower.export_count
        );
        Ok([follower.mirror.violations, differences].concat())
    }
}

struct Follower {
    nodes: NodeHandles,
    request_count: usize,
    export_count: usize,
    cursor: Option<String>,
    mirror: Mirror,
}

impl Follower {
    fn next_node(&mut self) -> Result<LiveNode> {
        self.request_count += 1;
        let live_nodes: Vec<_> = self.nodes.iter().filter_map(NodeHandle::live).collect();
        live_nodes
            .get(self.request_count % live_nodes.len().max(1))
            .cloned()
            .context("no node is running")
    }

    async fn compare(&mut self) -> Result<Vec<String>> {
        self.catch_up().await?;
        let (shadows, _) = export(&self.next_node()?).await?;
        Ok(self.mirror.differences(&shadows))
    }

    async fn catch_up(&mut self) -> Result<()> {
        loop {
            let node = self.next_node()?;
            let Some(cursor) = &self.cursor else {
                let (shadows, cursor) = export(&node).await?;
                self.mirror.load(shadows);
                self.cursor = Some(cursor);
                self.export_count += 1;
                continue;
            };

            let path = format!("changes?limit=1000&cursor={cursor}");
            let response = node.request("GET", &path, None, String::new()).await?;
            let body = response.text();
            if response.status == 410 {
                self.cursor = None;
                // A clock jump or a small disk can expire a cursor, but no fault may invalidate it.
                if body.contains("cursor-invalid") {
                    self.mirror.violations.push(format!("G14: {body}"));
                }
            }
            ensure!(response.status == 200, "the change feed: {body}");

            let page: Value = serde_json::from_str(&body)?;
            self.cursor = Some(parse_cursor(&page)?);
            let items = page.get("items").and_then(Value::as_array);
            for (key, shadow) in items.into_iter().flatten().filter_map(parse_shadow) {
                self.mirror.apply(&key, shadow);
            }

            if page.get("more") != Some(&Value::Bool(true)) {
                return Ok(());
            }
        }
    }
}

async fn export(node: &LiveNode) -> Result<(Shadows, String)> {
    let body = node
        .request("GET", "shadows/export", None, String::new())
        .await?
        .text();
    // A chunk holds whole lines, so the other lines are chunk headers.
    let lines = body.lines().filter(|line| line.starts_with('{'));
    let lines: Vec<Value> = lines.map(serde_json::from_str).collect::<Result<_, _>>()?;
    let cursor = parse_cursor(lines.last().context("the export is empty")?)?;
    Ok((lines.iter().filter_map(parse_shadow).collect(), cursor))
}

fn parse_cursor(value: &Value) -> Result<String> {
    let cursor = value.get("cursor").and_then(Value::as_str);
    Ok(cursor
        .with_context(|| format!("no cursor in {value}"))?
        .to_owned())
}

fn parse_shadow(item: &Value) -> Option<(String, ShadowCopy)> {
    let key = format!(
        "{}/{}",
        item.get("device")?.as_str()?,
        item.get("shadow")?.as_str()?
    );
    let content = format!("{} {}", item.get("desired")?, item.get("reported")?);
    let shadow = ShadowCopy {
        version: item.get("version")?.as_u64()?,
        content: (!item.get("deleted")?.as_bool()?).then_some(content),
    };
    Some((key, shadow))
}
