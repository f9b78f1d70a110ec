//! Short campaigns with fixed seeds. Run `umbel-chaos cluster` manually for long ones.

fn campaign(arguments: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let folder = ["--folder", folder.path().to_str().unwrap()];
    // CI shares the machine, so allow a slow recovery. The long campaigns measure its speed.
    let patient = ["--heals-within", "120"];
    umbel_tests::campaign("cluster", &[&patient[..], &folder, arguments].concat());
}

/// F1, G1 to G4, G6: every client's history is linearizable, and rollouts end with exact counts.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn nothing_acknowledged_is_lost_when_owners_are_killed_again_and_again() {
    campaign(&[
        "--cycles",
        "6",
        "--seed",
        "7",
        "--faults",
        "kill-owner",
        "--rollouts",
        "12",
    ]);
}

/// F2, F5, F8, F27.
#[test]
#[ignore = "system: a chaos campaign"]
fn nothing_acknowledged_is_lost_when_nodes_are_killed_paused_and_restarted() {
    let faults = "kill-follower,kill-majority,pause-owner,restart";
    campaign(&["--cycles", "8", "--seed", "11", "--faults", faults]);
}

/// F1, F27, F28: telemetry, sink records, attachments, catalog changes and audit entries. The seed
/// selects each fault once.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f28_no_kind_of_data_is_lost_in_a_kill_a_rolling_restart_and_a_replacement() {
    let arguments = "--data --cycles 3 --seed 45 --faults kill-owner,rolling-restart,replace-node \
        --shards 4 --workers 4 --devices 4 --queues 1 --pause-ms 30 --longest-ms 2000";
    campaign(&arguments.split(' ').collect::<Vec<_>>());
}

#[test]
#[ignore = "system: a chaos campaign"]
fn f28_readiness_alone_guides_the_replacement_of_every_volume() {
    let arguments = "--cycles 1 --seed 3 --faults replace-volumes --shards 24 --workers 4 --devices 4 --queues 1 --pause-ms 30";
    campaign(&arguments.split(' ').collect::<Vec<_>>());
}

#[test]
#[ignore = "slow, system: a chaos campaign with chdb"]
fn clickhouse_has_each_acknowledged_report_once_after_data_directories_are_deleted() {
    let server = umbel_tests::ClickHouseServer::start();
    let arguments = format!(
        "--data --cycles 2 --seed 60 --faults lose-node --shards 4 --workers 4 --devices 4 \
         --queues 1 --pause-ms 30 --clickhouse {} --clickhouse-password-file {}",
        server.url, server.password_file
    );
    campaign(&arguments.split(' ').collect::<Vec<_>>());
}

/// F9, F10. Needs root.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn nothing_acknowledged_is_lost_when_networks_break() {
    campaign(&[
        "--cycles",
        "6",
        "--seed",
        "13",
        "--faults",
        "isolate,one-way",
    ]);
}

/// F6, G1: all nodes lose power simultaneously, and unsynced data is lost. Needs root and loop
/// devices.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f6_nothing_acknowledged_is_lost_when_all_nodes_lose_their_power_at_once() {
    campaign(&[
        "--cycles",
        "4",
        "--seed",
        "17",
        "--faults",
        "power-cut",
        "--longest-ms",
        "600",
    ]);
}

/// F7, G1 to G4: a node crashes before, between and after its persist, apply and acknowledge steps,
/// at the points that load reaches. `umbel-chaos cluster --faults crash-point` tries all points.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f7_nothing_acknowledged_is_lost_at_crash_points() {
    let points = [
        "log.flush.before",
        "append.saved",
        "state.row.before",
        "state.changes.staged",
        "snapshot.synced",
        "checkpoint.saved",
        "actor.persist.after",
        "epoch.granted",
    ];
    campaign(&[
        "--cycles",
        "8",
        "--seed",
        "19",
        "--faults",
        "crash-point",
        "--points",
        &points.join(","),
    ]);
}

/// F11: with up to 5% packet loss and 100 ms delay, no shard fails over and no device goes offline.
/// Needs root.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f11_mild_packet_loss_causes_no_failover() {
    campaign(&["--cycles", "3", "--seed", "23", "--faults", "mild-network"]);
}

/// F11, G1: with up to 30% loss, 500 ms delay, reordering, duplication or 1 Mbit/s, the cluster is
/// slow but correct. Needs root.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f11_a_bad_network_preserves_consistency() {
    campaign(&["--cycles", "4", "--seed", "29", "--faults", "bad-network"]);
}

/// F20, G7: with an owner limited to a tenth of a core, active devices stay online and responses
/// are correct. Needs root.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f20_a_cpu_starved_owner_keeps_active_devices_online() {
    campaign(&["--cycles", "3", "--seed", "31", "--faults", "starve"]);
}

/// F21: wall clocks jump by an hour or ten years, or oscillate, on one node or all. Elections,
/// leases, keep-alives and versions do not depend on them.
#[test]
#[ignore = "slow, system: a chaos campaign"]
fn f21_wall_clocks_that_jump_move_no_shard_and_no_device() {
    campaign(&["--cycles", "5", "--seed", "37", "--faults", "clock"]);
}
