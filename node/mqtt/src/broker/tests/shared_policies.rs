//! Shared subscriptions whose members have different policies.

use umbel_core::{
    message::Qos,
    policy::{Context, Policy},
};

use super::{
    fixture::{Fixture, V5, connect_as},
    homes::{durable, subscribe},
    net::{TestCluster, eventually, message, payloads_of, sleep_briefly},
};

const GROUP: &str = "$share/g/orders/#";

fn limited() -> Policy {
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"iot:Receive","Resource":"topic/orders/vip"}}"#;
    Policy::merge([Policy::open(), Policy::parse(document).expect("a policy")])
}

async fn publish(net: &TestCluster, node: u64, qos: Qos) {
    let published = net
        .broker(node)
        .publish_external(message("orders/vip", "1", qos));
    assert_eq!(published.await, Ok(()));
}

#[tokio::test]
async fn a_member_gets_no_share_of_a_denied_topic_wherever_its_session_is() {
    let net = TestCluster::new(3).await;
    let mut others = Vec::new();
    for (node, hello) in [
        (1, connect_as("beside", V5)),
        (2, connect_as("clean", V5)),
        (2, durable(&net.name_at(2, "local"))),
        (2, durable(&net.name_at(3, "remote"))),
    ] {
        let mut member = net.connect(node, hello.policy(limited())).await;
        subscribe(&mut member, GROUP, Qos::AtLeastOnce).await;
        others.push(member);
    }
    let mut worker = net.connect(1, connect_as("worker", V5)).await;
    subscribe(&mut worker, GROUP, Qos::AtLeastOnce).await;
    net.converged().await;

    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        for number in 0..15 {
            publish(&net, 1 + number % 3, qos).await;
        }
        assert_eq!(payloads_of(&mut worker, 15).await.len(), 15);
    }
    assert!(others.iter_mut().all(|member| member.payloads().is_empty()));
}

#[tokio::test]
async fn stored_messages_go_to_another_member_if_theirs_returns_with_fewer_permissions() {
    for gateway in [1, 2] {
        let net = TestCluster::new(2).await;
        let name = net.name_at(2, "member");
        let mut member = net.connect(2, durable(&name)).await;
        subscribe(&mut member, GROUP, Qos::AtLeastOnce).await;
        member.disconnect().await;
        net.converged().await;
        publish(&net, 1, Qos::AtLeastOnce).await;

        let mut member = net.connect(gateway, durable(&name).policy(limited())).await;
        assert!(member.payloads().is_empty());
        let mut worker = net.connect(1, connect_as("worker", V5)).await;
        subscribe(&mut worker, GROUP, Qos::AtLeastOnce).await;
        assert_eq!(payloads_of(&mut worker, 1).await, ["1"]);
    }
}

#[tokio::test]
async fn a_queued_message_goes_to_another_member_after_a_policy_change() {
    let world = Fixture::new();
    let mut member = world.connect(connect_as("member", V5)).await;
    member.subscribe(GROUP, Qos::AtLeastOnce);
    let mut worker = world.connect(connect_as("worker", V5)).await;
    worker.publish("orders/vip", "1", Qos::AtLeastOnce);
    worker.subscribe(GROUP, Qos::AtLeastOnce);

    let session = member.session.as_mut().expect("connected");
    session.set_policy(limited().compile(&Context::new(session.client().clone())));
    assert!(member.payloads().is_empty());
    assert_eq!(payloads_of(&mut worker, 1).await, ["1"]);
}

#[tokio::test]
async fn an_offline_member_gets_the_messages_of_a_newly_permitted_topic() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "member");
    let mut member = net.connect(2, durable(&name).policy(limited())).await;
    subscribe(&mut member, GROUP, Qos::AtLeastOnce).await;
    member.disconnect().await;
    net.converged().await;

    publish(&net, 1, Qos::AtLeastOnce).await;

    let mut member = net.connect(2, durable(&name)).await;
    assert_eq!(payloads_of(&mut member, 1).await, ["1"]);
}

#[tokio::test(start_paused = true)]
async fn a_pushed_message_goes_to_another_member_after_a_policy_change() {
    for gateway in [1, 2] {
        for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
            let net = TestCluster::new(2).await;
            let mut member = net
                .connect(gateway, durable(&net.name_at(2, "member")))
                .await;
            subscribe(&mut member, GROUP, qos).await;
            net.converged().await;
            publish(&net, 1, qos).await;
            sleep_briefly().await;
            let mut worker = net.connect(1, connect_as("worker", V5)).await;
            subscribe(&mut worker, GROUP, qos).await;

            let session = member.session.as_mut().expect("connected");
            session.set_policy(limited().compile(&Context::new(session.client().clone())));

            assert!(member.payloads().is_empty());
            assert_eq!(payloads_of(&mut worker, 1).await, ["1"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_denied_message_does_not_block_the_backlog_of_an_offline_member() {
    for gateway in [1, 2] {
        let net = TestCluster::new(2).await;
        let name = net.name_at(2, "member");
        let mut member = net.connect(2, durable(&name)).await;
        subscribe(&mut member, GROUP, Qos::AtLeastOnce).await;
        member.disconnect().await;
        net.converged().await;
        publish(&net, 1, Qos::AtLeastOnce).await;
        let permitted = message("orders/plain", "2", Qos::AtLeastOnce);
        assert_eq!(net.broker(1).publish_external(permitted).await, Ok(()));

        let mut worker = net
            .connect(gateway, connect_as("worker", V5).policy(limited()))
            .await;
        subscribe(&mut worker, GROUP, Qos::AtLeastOnce).await;
        net.converged().await;
        net.broker(2).sweep();
        assert_eq!(payloads_of(&mut worker, 1).await, ["2"]);

        let mut member = net.connect(2, durable(&name)).await;
        assert_eq!(payloads_of(&mut member, 1).await, ["1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_denied_message_survives_a_failure_before_its_reassignment() {
    let faults: [fn(&TestCluster); 3] = [
        |net| net.hold(1, 2),
        |net| net.set_link_full(1, 2, true),
        |_| {}, // The owner gets the message back, but has no other member yet.
    ];
    for inject_fault in faults {
        let mut net = TestCluster::new(3).await;
        let name = net.name_at(2, "member");
        let mut member = net.connect(1, durable(&name)).await;
        subscribe(&mut member, GROUP, Qos::AtLeastOnce).await;
        net.converged().await;
        publish(&net, 1, Qos::AtLeastOnce).await;
        sleep_briefly().await;

        let session = member.session.as_mut().expect("connected");
        session.set_policy(limited().compile(&Context::new(session.client().clone())));
        inject_fault(&net);
        let is_closed = member.try_receive().is_err();
        sleep_briefly().await;
        net.kill(2, 3);
        eventually("the gateway closes the connection", || {
            is_closed || member.try_receive().is_err()
        })
        .await;
        member.lose_connection().await;

        let mut worker = net.connect(3, connect_as("worker", V5)).await;
        subscribe(&mut worker, GROUP, Qos::AtLeastOnce).await;
        let _member = net.connect(1, durable(&name).policy(limited())).await;
        assert_eq!(payloads_of(&mut worker, 1).await, ["1"]);
    }
}
