//! The queue on disk, from `umbel-edge send` to the node.

use serde_json::Value;
use umbel_testbed::{Clock, Disk, FileSystem};
use umbel_tests::{campaign, outcome};

use super::Fleet;

fn arrivals(fleet: &Fleet, device: &str) -> Vec<Value> {
    let page = fleet.node.get(&format!(
        "/api/v1/devices/{device}/events?order=arrival&limit=1000"
    ));
    page["items"].as_array().unwrap().clone()
}

#[test]
#[ignore = "system: needs libfaketime"]
fn offline_items_arrive_in_order_and_rejected_items_do_not_block() {
    let fleet = Fleet::start();
    fleet.provision("box");
    let offline = fleet.agent("box", "--server $NOWHERE --mqtt $NOWHERE");

    fleet.write(
        "windows.json",
        "\u{feff}[\r\n  {\"id\": \"b\", \"at\": \"2026-13-45\"},\r\n  {\"id\": \"c\"}\r\n]\r\n",
    );
    fleet.run(
        r#"set -e; export UMBEL_EDGE_DIR=box
           umbel-edge send event '{"id": "a", "kind": "opened", "door": 3, "at": "2026-01-02T03:04:05Z"}'
           iconv -f UTF-8 -t UTF-16LE windows.json | umbel-edge send event
           umbel-edge send event '{"id": "a"}'
           umbel-edge send message umbel/devices/other/x no
           head -c 200000 /dev/zero | umbel-edge send message umbel/devices/box/large
           printf '{"volts": 4}\n{"volts": 5, "amps": 2}\n' | umbel-edge send telemetry
           umbel-edge send report --shadow lights '{"on": true}'"#,
    );
    fleet.fails(
        "echo '{\"id\": \"d\"} \n 17' | umbel-edge --dir box send event",
        2,
        "line 2",
    );

    // Queue an event while the clock is unset.
    let clock = Clock::create(fleet.node.folder()).unwrap();
    clock.set(-15_000 * 86_400).unwrap();
    let mut command = fleet.shell("umbel-edge --dir box send event '{\"id\": \"e\"}'");
    assert_eq!(outcome(command.envs(clock.environment()), "").out, "e\n");

    umbel_tests::eventually("the status reports the connection error", || {
        let output = fleet.attempt("umbel-edge --dir box status");
        (output.code == Some(1)
            && output.out.contains("11 waiting")
            && output.out.contains("cannot be reached"))
        .then_some(())
    });
    drop(offline);

    // A corrupt configuration file does not prevent the device from connecting.
    fleet.write("box/config/device_config.json", "{");
    let _agent = fleet.agent_with("box", "", clock.environment());
    let status = fleet.wait_for_status("box", "/queue/items", 0);
    assert_eq!(
        (
            &status["queue"]["delivered"],
            &status["queue"]["dead_letters"]
        ),
        (&8.into(), &3.into())
    );

    let events = arrivals(&fleet, "box");
    assert_eq!(
        events.iter().map(|event| &event["id"]).collect::<Vec<_>>(),
        ["a", "c", "d", "e"]
    );
    assert_eq!(events[0]["data"]["door"], 3);
    assert!(
        events[0]["at"]
            .as_str()
            .unwrap()
            .starts_with("2026-01-02T03:04:05")
    );
    assert!(
        events[3]["at"].as_str() > events[0]["at"].as_str(),
        "{events:?}"
    );

    fleet.wait_for_api("devices/box/shadows/lights", "/reported/on", true);
    umbel_tests::eventually("the metrics are there", || {
        let output = fleet.node.get("/api/v1/devices/box/metrics").to_string();
        (output.contains("volts") && output.contains("amps")).then_some(())
    });

    let dead_letters = fleet.run("umbel-edge --dir box dead-letters");
    for expected in ["`at` must be", "answers 403", "answers 413"] {
        assert!(dead_letters.contains(expected), "{expected}");
    }
    fleet.fails("umbel-edge --dir box status", 1, "dead letters: 3");
    fleet.run("umbel-edge --dir box dead-letters --clear");
    fleet.wait_for_status("box", "/problems", Value::Array(Vec::new()));
}

#[test]
#[ignore = "system: needs root"]
fn a_full_disk_rejects_new_items_and_keeps_queued_ones() {
    let fleet = Fleet::start();
    let disk = Disk::create(fleet.node.folder(), FileSystem::Ext4, 32 << 20).unwrap();
    fleet.provision("box");
    fleet.run("mv box disk/ && ln -s disk/box box");
    fleet.run("seq 500 | sed 's/.*/{\"id\": &}/' | umbel-edge --dir box send event");
    disk.fill().unwrap();

    fleet.fails("umbel-edge --dir box send event {}", 1, "the disk is full");
    assert_eq!(fleet.status("box")["queue"]["items"], 500);
    let reserve = std::fs::metadata(fleet.path("box/data/pending_events.db.reserve"));
    assert_eq!(reserve.unwrap().len(), 512 << 10);
    let agent = fleet.agent("box", "--on-command 'rm disk/ballast'");
    let status = fleet.wait_for_status("box", "/queue/items", 0);
    assert_eq!(status["queue"]["delivered"], 500);
    assert_eq!(arrivals(&fleet, "box").len(), 500);

    fleet.run("umbel ctl command box clean-up --wait");
    fleet.run("umbel-edge --dir box send event {}");
    fleet.wait_for_status("box", "/queue/delivered", 501);
    drop(agent);
}

#[test]
#[ignore = "system: a chaos campaign"]
fn no_event_is_lost_or_reordered_by_kills_and_power_cuts() {
    let options = "--events 1500 --kills 6 --power-cuts 4 --control-cycles 3 --seed 7";
    campaign("edge", &options.split(' ').collect::<Vec<_>>());
}
