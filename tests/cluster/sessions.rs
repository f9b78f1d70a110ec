//! Sessions follow their client across nodes, and each client ID has only one.

use std::time::Duration;

use umbel_tests::{Cluster, ClusterOptions, Message, Session, TEST_TIMEOUT, eventually};

use crate::cluster::support::QUIET_PERIOD;

fn payloads(session: &mut Session, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    while all.len() < count {
        let Message { payload, .. } = session
            .message(TEST_TIMEOUT)
            .unwrap_or_else(|| panic!("expected {count} messages, received {all:?}"));
        all.push(payload);
    }
    all
}

/// G8: a client ID has one live session in the whole cluster. The newer connection wins, and the
/// older one gets a reason code.
#[test]
fn g8_a_client_that_connects_elsewhere_ends_its_older_connection_with_0x8e() {
    let cluster = Cluster::start();
    for owner in cluster.indices() {
        let name = cluster.name_owned_by(owner, "twin");
        let mut older = cluster.node(0).connect(Session::new(&name));
        let mut newer = cluster.node(1).connect(Session::new(&name));
        assert_eq!(older.wait_for_close(), Some(0x8e));
        let mut newest = cluster.node(2).connect(Session::new(&name));
        assert_eq!(newer.wait_for_close(), Some(0x8e));
        assert_eq!(newest.publish("x", "y"), 0);
        let view = cluster.node(0).wait_for_presence(&name, "online");
        assert_eq!(view["state"], "online");
    }
}

/// G1: subscriptions and queued messages follow the client to any node, and survive node failures.
#[test]
fn a_durable_session_follows_its_client_to_any_node_and_past_its_owners_death() {
    let mut cluster = Cluster::start();
    let name = cluster.name_owned_by(0, "reader");
    let mut reader = cluster.node(1).connect(Session::new(&name).durable(600));
    assert!(!reader.was_present);
    assert_eq!(reader.subscribe("work/#", 1), 1);
    for node in cluster.running() {
        let subscriptions = node
            .get(&format!("/api/v1/clients/{name}/subscriptions"))
            .unwrap();
        assert_eq!(subscriptions["items"][0]["filter"], "work/#");
    }
    let mut writer = cluster.node(2).connect(Session::new("writer"));
    assert_eq!(writer.publish("work/1", "1"), 0);
    assert_eq!(payloads(&mut reader, 1), ["1"]);
    reader.ping();
    reader.reset();
    for n in 2..=4 {
        assert_eq!(writer.publish("work/x", &n.to_string()), 0);
    }
    let mut reader = cluster.node(2).connect(Session::new(&name).durable(600));
    assert!(reader.was_present);
    assert_eq!(payloads(&mut reader, 3), ["2", "3", "4"]);
    reader.ping();
    reader.reset();
    for n in 5..=8 {
        assert_eq!(writer.publish("work/x", &n.to_string()), 0);
    }
    cluster.node_mut(0).kill();
    let mut reader = eventually("the client connects after the owner's failure", || {
        let mut session = Session::new(&name).durable(600);
        (session.try_open(cluster.node(1).listener_address("mqtt"))? == 0).then_some(session)
    });
    assert!(reader.was_present);
    let mut rest = Vec::new();
    while rest.len() < 4 {
        // A recent acknowledgment may have been lost with the owner, so QoS 1 redelivers.
        rest.extend(payloads(&mut reader, 1));
        rest.retain(|payload| !["1", "2", "3", "4"].contains(&payload.as_str()));
    }
    assert_eq!(rest, ["5", "6", "7", "8"]);
    assert_eq!(reader.message(QUIET_PERIOD), None);
}

/// If the owner of a connected durable session fails, the gateway attaches to the new owner without
/// losing messages or the connection.
#[test]
#[ignore = "slow"]
fn a_connected_durable_session_survives_owner_failover() {
    let mut cluster = Cluster::start();
    let name = cluster.name_owned_by(0, "reader");
    let mut reader = cluster.node(1).connect(Session::new(&name).durable(600));
    assert_eq!(reader.subscribe("work/#", 1), 1);
    let mut writer = cluster.node(2).connect(Session::new("writer"));
    assert_eq!(writer.publish("work/1", "before"), 0);
    assert_eq!(payloads(&mut reader, 1), ["before"]);
    cluster.node_mut(0).kill();
    eventually("a publish is acknowledged", || {
        (writer.publish("work/1", "after") == 0).then_some(())
    });
    assert_eq!(payloads(&mut reader, 1), ["after"]);
    assert_eq!(writer.publish("work/1", "later"), 0);
    let mut rest = Vec::new();
    while let Some(message) = reader.message(Duration::from_secs(5)) {
        rest.push(message.payload);
    }
    // A publish that failed may still have been delivered.
    rest.retain(|payload| payload != "after");
    assert_eq!(rest, ["later"]);
}

/// Retained messages are cluster-wide.
#[test]
#[ignore = "system: needs Mosquitto"]
fn a_retained_message_is_found_at_every_node_and_after_its_owners_death() {
    let mut cluster = Cluster::start();
    let topic = cluster.name_owned_by(0, "site");
    let topic = format!("{topic}/state");
    let owner = cluster.owner_of(&topic);
    let output = cluster
        .node(1)
        .mosquitto_pub(&["-t", &topic, "-m", "dark", "-q", "1", "-r"]);
    assert_eq!(output.code, Some(0), "{}", output.error);
    let retained = |cluster: &Cluster, n: usize, filter: &str| {
        let mut session = cluster
            .node(n)
            .connect(Session::new(&format!("reader-{n}")));
        session.subscribe(filter, 1);
        session
            .message(TEST_TIMEOUT)
            .map(|message| (message.payload, message.retain))
    };
    for n in cluster.indices() {
        for filter in [&topic, "+/state", "#"] {
            assert_eq!(
                retained(&cluster, n, filter),
                Some(("dark".to_owned(), true)),
                "{filter}"
            );
        }
    }
    cluster.node_mut(owner).kill();
    let others = cluster.other_indices(owner);
    for n in others {
        eventually("the retained message is available again", || {
            let mut session = cluster.node(n).connect(Session::new(&format!("late-{n}")));
            session.subscribe(&topic, 1);
            session
                .message(QUIET_PERIOD)
                .filter(|m| m.payload == "dark")
        });
    }
}

#[test]
fn f1_existing_sessions_resume_above_the_limit_and_any_node_reports_the_rejected_new_ones() {
    let mut cluster = Cluster::with(ClusterOptions {
        extra_config: "[mqtt]\nsessions_max = 1\n",
        ..ClusterOptions::default()
    });
    let names = [0, 1, 2].map(|owner| cluster.name_owned_by(owner, "meter"));
    for name in &names {
        cluster
            .node(0)
            .connect(Session::new(name).durable(600))
            .disconnect();
    }
    let newcomer = cluster.name_owned_by(1, "new");
    let gateway = cluster.node(0).listener_address("mqtt");
    for _ in 0..2 {
        assert_eq!(
            Session::new(&newcomer).durable(600).try_open(gateway),
            Some(0x97)
        );
    }

    assert_eq!(
        cluster.node(0).get(&format!("/api/v1/devices/{newcomer}")),
        None
    );

    let report = format!("node {} turns clients away (2 rejected", cluster.id(1));
    eventually("another node reports the cause", || {
        let node = cluster.node(2);
        let status = node
            .umbel(&["ctl", "--server", &node.server(), "status"])
            .out;
        (status.contains(&report) && status.contains("mqtt.sessions_max")).then_some(())
    });
    assert!(
        cluster
            .node(1)
            .metric("umbel_overload_active", "session_limit")
            > 0.0
    );

    cluster.node_mut(2).kill();
    let resumed = names.map(|name| cluster.node(0).connect(Session::new(&name).durable(600)));
    assert!(resumed.iter().all(|session| session.was_present));
}

#[test]
fn the_client_list_has_an_offline_session_or_names_its_shard_while_the_shard_moves() {
    let cluster = Cluster::start();
    // A session without subscriptions has no rows, and is loaded last.
    let shard = cluster.shard_of("reader");
    let mut names = (0..).map(|number| format!("idle-{number}"));
    let idle = names.find(|name| cluster.shard_of(name) == shard).unwrap();
    let node = cluster.node(0);
    node.connect(Session::new(&idle).durable(600)).disconnect();
    let mut reader = node.connect(Session::new("reader").durable(600));
    reader.subscribe("work/#", 1);
    reader.disconnect();

    let is_listed = || {
        let page = node.get("/api/v1/clients")?;
        let missing_shards = page["missing_shards"].as_array();
        if missing_shards.is_some_and(|shards| shards.contains(&shard.into())) {
            return None;
        }
        let counts = [0, 1].map(|index| page["items"][index]["subscriptions"].as_u64());
        assert_eq!(counts, [Some(0), Some(1)], "{page}");
        Some(())
    };
    for _ in 0..3 {
        let new_owner = cluster.other_indices(cluster.owner_of("reader"))[0];
        let [shard, new_owner] = [shard.into(), cluster.id(new_owner)].map(|id| id.to_string());
        std::thread::scope(|scope| {
            let transfer = [
                "ctl",
                "--server",
                &node.server(),
                "transfer",
                &shard,
                &new_owner,
            ]
            .map(str::to_owned);
            let transfer =
                scope.spawn(move || umbel_tests::umbel(&transfer.each_ref().map(String::as_str)));
            while !transfer.is_finished() {
                is_listed();
            }
        });
        eventually("the list is complete again", is_listed);
    }
}
