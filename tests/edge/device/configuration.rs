//! Configuration confirmation and rollback.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    thread,
};

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::Fleet;

/// Hook that simulates an application whose behavior depends on its configuration.
const APPLY: &str = r#"
cat > running; echo "$UMBEL_CONFIG_VERSION" >> applied
if grep -q firewall running; then touch cut; else rm -f cut; fi
if grep -q unfit running; then echo 'no such mode' >&2; exit 1; fi
"#;
const HEALTH: &str = "if grep -q sick running; then echo 'no frames' >&2; exit 1; fi";
const VERSIONS: &str = "
    v1.0: {interval: 30, light: {level: 3, hue: 1}}
    v1.1: {mode: unfit}
    v1.2: {mode: sick}
    v1.3: {mode: firewall}
    v1.4: {mode: sick, twice: true}
    v2.0: {light: {level: 4}, broker_url: 'https://elsewhere.invalid'}";

/// Starts a TCP proxy that drops connections while the file `cut_file` exists.
fn start_proxy(to: SocketAddr, cut_file: PathBuf) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(upstream) = TcpStream::connect(to) else {
                return;
            };
            let reverse = (upstream.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, upstream), reverse] {
                let cut_file = cut_file.clone();
                thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(count @ 1..) = from.read(&mut buffer)
                        && !cut_file.exists()
                        && to.write_all(&buffer[..count]).is_ok()
                    {}
                    drop(to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    port
}

#[test]
fn a_device_confirms_a_good_configuration_and_rolls_back_each_kind_of_bad_one() {
    let fleet = Fleet::start();
    fleet.provision("cam");
    fleet.write("apply", APPLY);
    fleet.write("health", HEALTH);
    let port = start_proxy(fleet.node.endpoints.mqtts, fleet.path("cut"));

    // The deadline is short only where it is meant to expire.
    let start = |deadline: &str| {
        let hooks = "--on-config 'sh apply' --health-check 'sh health' --healthy-for 0s";
        fleet.agent(
            "cam",
            &format!("--mqtt localhost:{port} {hooks} --confirm-within {deadline}"),
        )
    };

    let activate = |version: &str| {
        fleet.apply(&format!(
            "kind: configuration\nname: cams\nspec:\n  active: {version}\n  versions:{VERSIONS}"
        ));
    };

    let file =
        || serde_json::from_str::<Value>(&fleet.read("cam/config/device_config.json")).unwrap();
    let shadow = "devices/cam/shadows/config";

    let assert_rolled_back = |version: &str, reason: &str| {
        let response = fleet.wait_for_api(shadow, "/reported/config_error/version", version);
        let reported = &response["reported"];
        assert!(
            reported["config_error"]["reason"]
                .as_str()
                .unwrap()
                .contains(reason),
            "{response}"
        );
        assert_eq!(
            (&reported["version"], &file()["config_version"]),
            (&json!("v1.0"), &json!("v1.0"))
        );
        assert!(
            fleet
                .read("applied")
                .ends_with(&format!("{version}\nv1.0\n"))
        );
    };

    activate("v1.0");
    let agent = start("10m");
    fleet.wait_for_api("devices/cam", "/configuration", "v1.0");
    assert_eq!(
        fleet.read("running"),
        "{\"interval\":30,\"light\":{\"hue\":1,\"level\":3}}\n"
    );
    fleet.run("umbel-edge --dir cam status");

    fleet.apply("{kind: rollout, name: next, spec: {targets: {devices: [cam]}, action: {configuration: {name: cams, version: v1.1}}}}");
    let response = fleet.wait_for_api("rollouts/next/executions", "/items/0/status", "failed");
    assert!(response.to_string().contains("no such mode"), "{response}");
    assert_rolled_back("v1.1", "no such mode");
    fleet.fails(
        "umbel-edge --dir cam status",
        1,
        "v1.0; rolled back from v1.1",
    );
    drop(agent);

    let agent = start("6s");
    activate("v1.2");
    assert_rolled_back("v1.2", "no frames");
    activate("v1.3");
    assert_rolled_back("v1.3", "the server is unreachable");
    drop(agent);
    assert_eq!(fleet.read("applied").matches("v1.1").count(), 1);

    // After a kill during the trial, the agent rolls back without a network, and retries only once.
    activate("v1.4");
    for attempt in 1..=2 {
        let agent = start("10m");
        eventually("the trial has started", || {
            (fleet.read("applied").matches("v1.4").count() == attempt).then_some(())
        });
        drop(agent);
        assert_eq!(file()["config_version"], "v1.4");
        if attempt == 2 {
            // An application that links the crate never starts with the interrupted version. This
            // client leaves the rollback hook to the next one.
            let client = umbel_edge::Client::builder(fleet.path("cam"))
                .without_mqtt()
                .start()
                .unwrap();
            assert_eq!(client.configuration().unwrap().version.unwrap(), "v1.0");
        }
        let _offline = fleet.agent("cam", "--mqtt $NOWHERE --on-config 'sh apply'");
        fleet.wait_for_status("cam", "/configuration/on_trial", Value::Null);
        assert_eq!(file()["config_version"], "v1.0");
    }

    let _agent = start("10m");
    assert_rolled_back("v1.4", "twice");

    let broker_url = file()["broker_url"].clone();
    activate("v2.0");
    let response = fleet.wait_for_api(shadow, "/reported/version", "v2.0");
    assert_eq!(response["reported"], response["desired"]);
    assert_eq!(
        (&file()["light"], &file()["broker_url"]),
        (&json!({"level": 4}), &broker_url)
    );
    fleet.run("umbel-edge --dir cam status");
}

#[test]
fn a_missing_or_modified_file_is_restored_with_its_server_address() {
    const FILE: &str = "cam/config/device_config.json";
    let fleet = Fleet::start();
    fleet.provision("cam");
    fleet.write("apply", APPLY);
    fleet.apply(&format!(
        "kind: configuration\nname: cams\nspec:\n  active: v1.0\n  versions:{VERSIONS}"
    ));
    let agent = fleet.agent("cam", "--healthy-for 0s");
    fleet.wait_for_api("devices/cam", "/configuration", "v1.0");
    drop(agent);

    let file = || serde_json::from_str::<Value>(&fleet.read(FILE)).unwrap();
    let mut good = file();
    good["broker_endpoints"]["mqtt"] = json!(fleet.nowhere.to_string());
    let mut edited = good.clone();
    edited["interval"] = json!(1);
    for (before, text) in [Some(edited.to_string()), Some(String::new()), None]
        .into_iter()
        .enumerate()
    {
        match text {
            Some(text) => fleet.write(FILE, &text),
            None => std::fs::remove_file(fleet.path(FILE)).unwrap(),
        }
        let _offline = fleet.agent("cam", "--mqtt $NOWHERE --on-config 'sh apply'");
        eventually("the hook is called", || {
            (fleet.read("applied").lines().count() > before).then_some(())
        });
        assert_eq!(file(), good);
    }
}
