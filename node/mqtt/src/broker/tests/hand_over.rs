//! Server references for drained clients.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::ids::ClientId;
use umbel_storage::memory::MemoryLedger;

use super::fixture::TestClock;
use crate::broker::{Broker, Config};

fn broker(servers: &[&str]) -> Arc<Broker> {
    let clock = Arc::new(TestClock::default());
    let ledger = Arc::new(MemoryLedger::new(1));
    let broker = Broker::standalone(Config::default(), ledger, clock);
    *broker.connections.other_servers.lock() = servers.iter().map(|s| (*s).to_owned()).collect();
    broker
}

#[tokio::test]
async fn server_references_are_balanced_and_stable() {
    let broker = broker(&["a:1", "b:1", "c:1"]);
    let mut shares = BTreeMap::new();
    for number in 0..3_000 {
        let client = ClientId::parse(&format!("client-{number}")).expect("an id");
        let server = broker.server_reference(&client).expect("a server");
        assert_eq!(broker.server_reference(&client), Some(server.clone()));
        *shares.entry(server).or_insert(0) += 1;
    }
    assert_eq!(shares.len(), 3);
    assert!(
        shares.values().all(|share| (900..1_100).contains(share)),
        "{shares:?}"
    );
}

#[tokio::test]
async fn there_is_no_server_reference_without_servers() {
    let client = ClientId::parse("client").expect("an id");
    assert_eq!(broker(&[]).server_reference(&client), None);
}
