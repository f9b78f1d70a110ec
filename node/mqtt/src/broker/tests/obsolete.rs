//! Withdrawn executions leave the queues of persistent sessions.

use std::sync::Arc;

use umbel_actors::ports::Outbox;
use umbel_core::{
    ids::ClientId,
    message::{Message, Qos},
    rollouts::execution::{Obsolete, ObsoleteKind},
    time::Timestamp,
};

use super::{
    fixture::{Fixture, V5, connect_as},
    homes::take,
};

#[tokio::test]
async fn a_resumed_session_gets_everything_but_obsolete_deltas_also_after_a_restart() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a/#", Qos::AtLeastOnce);
    reader.lose_connection().await;
    for (topic, version) in [("a/delta", 1), ("a/other", 1), ("a/delta", 2)] {
        let payload = format!(r#"{{"version":{version}}}"#).into();
        let now = Timestamp::from_millis(0);
        let message = Message::from_cluster(topic.to_owned(), payload, Qos::AtLeastOnce, now);
        Outbox::publish(world.broker.as_ref(), Arc::new(message)).await;
    }
    let obsolete = Obsolete {
        device: ClientId::parse("away").unwrap(),
        topic: "a/delta".to_owned(),
        kind: ObsoleteKind::DeltaBefore(2),
    };
    assert!(world.broker.drop_obsolete(vec![obsolete]).await);
    for world in [world.crash(), world] {
        assert_eq!(world.broker.totals().queued, 2);
        let mut resumed = world.connect(connect_as("away", V5).persistent()).await;
        let received = take(&mut resumed, 2).await;
        assert_eq!(received[0].topic, "a/other");
        assert_eq!(received[1].payload, r#"{"version":2}"#);
        resumed.lose_connection().await;
    }
}
