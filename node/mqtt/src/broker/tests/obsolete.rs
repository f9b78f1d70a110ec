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
    let mut away = world.connect(connect_as("away", V5).persistent()).await;
    away.subscribe("a/#", Qos::AtLeastOnce);
    away.lose_connection().await;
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
        let mut back = world.connect(connect_as("away", V5).persistent()).await;
        let got = take(&mut back, 2).await;
        assert_eq!(got[0].topic, "a/other");
        assert_eq!(got[1].payload, r#"{"version":2}"#);
        back.lose_connection().await;
    }
}
