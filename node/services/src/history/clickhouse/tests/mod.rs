//! Tests of the backend against the ClickHouse engine.

mod comparison;
mod outages;

use std::{path::Path, sync::Arc, time::Duration};

use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use umbel_core::{ids::NodeId, time::Timestamp};
use umbel_history::{Config, Target, TimeRange, clickhouse::Rows};
use umbel_storage::{Boot, memory::MemoryNodes, nodes::Nodes};
use umbel_tests::TEST_TIMEOUT;

use super::{ClickHouse, ClickHouseConnection, ClickHouseSettings};

fn settings(folder: &Path, urls: Vec<String>) -> ClickHouseSettings {
    ClickHouseSettings {
        connection: ClickHouseConnection {
            urls,
            is_replicated: false,
            database: "umbel".to_owned(),
            user: "umbel".to_owned(),
            password: "right".to_owned(),
            tls: umbel_web::client_config(None, None).unwrap(),
        },
        is_backend: true,
        acknowledges_spooled: true,
        spool_folder: folder.join("spool"),
        spool_bytes_max: 1 << 20,
        store: Config {
            folder: folder.join("history"),
            keep_raw: Duration::from_hours(7 * 24),
            keep_hourly: Duration::from_hours(100 * 24),
            keep_events: Duration::from_hours(7 * 24),
            bytes_max: 1 << 30,
            free_bytes_min: 0,
            memory_bytes_max: 64 << 20,
        },
    }
}

fn start(settings: &ClickHouseSettings) -> Arc<ClickHouse> {
    let clickhouse = start_as(settings, "production");
    clickhouse.writer.complete_announcement(true);
    clickhouse
}

fn start_as(settings: &ClickHouseSettings, cluster_id: &str) -> Arc<ClickHouse> {
    let nodes: Arc<dyn Nodes> = Arc::new(MemoryNodes::new(NodeId(1), Boot(1)));
    let clickhouse = ClickHouse::start(settings, &nodes);
    clickhouse.client.set_cluster_id(cluster_id.to_owned());
    clickhouse
}

/// Waits until a replica is usable and the spool is empty.
async fn recover(clickhouse: &ClickHouse) {
    let recovered = async {
        while clickhouse.client.first_usable(TEST_TIMEOUT).await.is_err()
            || clickhouse.has_backlog()
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, recovered).await.unwrap();
}

/// Returns whether the rows are acknowledged.
async fn write(clickhouse: &ClickHouse, rows: &Rows) -> bool {
    let (sender, receiver) = oneshot::channel();
    clickhouse.writer.append(
        Some(Box::new(move |result| {
            sender.send(result).unwrap_or_default();
        })),
        |queued| queued.extend(rows),
    );
    receiver.await.unwrap().is_ok()
}

const fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

const fn range(from: u64, to: u64) -> TimeRange {
    TimeRange {
        from: at(from),
        to: at(to),
    }
}

fn target(device: &str, since: u64) -> Target {
    Target {
        device: device.to_owned(),
        since: at(since),
    }
}
