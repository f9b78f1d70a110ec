//! `umbel device`, which field technicians use to register a device.

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt as _};

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Outcome};

use super::enrolment::{create_bootstrap_ca, publish, shell, shell_ok, start_tls_node};

/// Returns the command line that registers `device`.
fn register(device: &str) -> String {
    format!(
        "umbel device --dir {device} register {device} --server $API --ca ca/ca.pem \
         --cert factory/batch-7.pem --key factory/batch-7.key"
    )
}

/// Returns a command prefix that fakes the time.
fn faketime_prefix(time: &str) -> String {
    format!(
        "env LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME={time}"
    )
}

fn steps(out: &str) -> Vec<&str> {
    let steps = out.lines().filter_map(|line| line.split_once(": "));
    steps.map(|(step, _)| step).collect()
}

fn assert_connects(node: &ConfiguredNode, device: &str) {
    let entered = publish(node, device, &format!("{device}/certs/device"));
    assert_eq!(entered.code, Some(0), "{device}: {entered:?}");
}

#[test]
#[ignore = "system: needs curl and Mosquitto"]
fn a_device_registers_with_one_command_and_renews_with_another() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    fs::write(
        node.folder().join("facts.json"),
        r#"{"firmware_version":"2.1"}"#,
    )
    .unwrap();
    let command = register("cam-1") + " --type camera --site hq --zone door --facts facts.json";
    let output = shell_ok(&node, &command);
    assert_eq!(
        steps(&output),
        ["key", "connected", "certificate", "stored"],
        "{output}"
    );
    assert_connects(&node, "cam-1");

    let file = |name: &str| node.folder().join("cam-1").join(name);
    for name in ["certs/device.key", "config/device_config.json"] {
        let mode = fs::metadata(file(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }

    let device = node.http("GET", "/api/v1/devices/cam-1", &[], b"").json();
    assert_eq!(
        (&device["type"], &device["site"]),
        (&json!("camera"), &json!("hq"))
    );
    let facts = "/api/v1/devices/cam-1/shadows/registration";
    let facts = node.http("GET", facts, &[], b"").json();
    assert_eq!(facts["reported"]["firmware_version"], "2.1");

    let device_config: Value =
        serde_json::from_slice(&fs::read(file("config/device_config.json")).unwrap()).unwrap();
    let config = device_config["broker_endpoints"]["config"]
        .as_str()
        .unwrap();
    assert!(config.ends_with("/cam-1/config"), "{device_config}");
    // The returned endpoint URL works as is.
    let curl = format!(
        "curl -sS -o /dev/null -w '%{{http_code}}' --cacert cam-1/certs/ca_chain.pem --cert cam-1/certs/device.pem \
         --key cam-1/certs/device.key {}",
        device_config["broker_endpoints"]["device"]
            .as_str()
            .unwrap()
    );
    assert_eq!(shell_ok(&node, &curl), "200");

    let repeated = shell_ok(&node, &register("cam-1"));
    assert!(repeated.contains("registered already"), "{repeated}");

    let pem = || fs::read_to_string(file("certs/device.pem")).unwrap();
    let first = pem();
    let early = shell_ok(&node, "umbel device --dir cam-1 renew");
    assert!(
        early.contains("renewal is due at") && pem() == first,
        "{early}"
    );

    // Eight months later, by the clock of the device.
    shell_ok(
        &node,
        &format!(
            "{} umbel device --dir cam-1 renew",
            faketime_prefix("+250d")
        ),
    );
    let second = pem();
    assert_ne!(second, first, "renewal was due");
    assert_connects(&node, "cam-1");
    shell_ok(&node, "umbel device --dir cam-1 renew --force");
    assert_ne!(pem(), second);
    assert_connects(&node, "cam-1");
}

/// Runs a command and kills it when one of its threads makes one of these system calls for the nth
/// time.
fn run_until_syscall(node: &ConfiguredNode, calls: &str, nth: usize, command: &str) -> Outcome {
    shell(
        node,
        &format!(
            "strace -f -o /dev/null -e trace={calls} -e inject={calls}:signal=KILL:when={nth} {command}"
        ),
    )
}

/// Covers a lost response after the certificate was issued, and partially written files.
#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn registration_resumes_after_a_kill_at_any_step_with_the_same_key() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    let file_syscalls = "?rename,?renameat,?renameat2";
    let network_syscalls = "connect,sendto,recvfrom";
    let mut kills = 0;
    for (kind, calls) in [("file", file_syscalls), ("net", network_syscalls)] {
        for nth in 1..30 {
            let device = format!("cam-{kind}-{nth}");
            let first = run_until_syscall(&node, calls, nth, &register(&device));
            if first.code == Some(0) {
                break;
            }
            let is_killed = matches!(first.code, None | Some(137));
            assert!(is_killed, "{first:?}");
            kills += 1;
            shell_ok(&node, &register(&device));
            assert_connects(&node, &device);
            let certificates = format!("/api/v1/devices/{device}/certificates");
            let certificates = node.http("GET", &certificates, &[], b"").json();
            let certificates = certificates["items"].as_array().unwrap();
            let keys: BTreeSet<String> = certificates
                .iter()
                .map(|record| {
                    let path = format!("/api/v1/certificates/{}", record["id"].as_str().unwrap());
                    let record = node.http("GET", &path, &[], b"").json();
                    let pem = record["pem"].as_str().unwrap();
                    fs::write(node.folder().join("one.pem"), pem).unwrap();
                    shell_ok(&node, "openssl x509 -in one.pem -noout -pubkey")
                })
                .collect();
            assert_eq!(keys.len(), 1, "{device} has several identities");
        }
    }
    assert!(kills > 5, "only {kills} steps were interrupted");

    // A caller with another key cannot resume the registration.
    shell_ok(&node, "mkdir -p thief");
    let stolen = register("cam-file-2").replace("--dir cam-file-2", "--dir thief");
    let refused = shell(&node, &stolen);
    assert_eq!(refused.code, Some(3), "{refused:?}");
    assert!(refused.error.contains("`enrolment`"), "{refused:?}");
}

#[test]
#[ignore = "system: needs libfaketime"]
fn device_errors_tell_the_technician_what_to_do() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    shell_ok(
        &node,
        "umbel ca --dir other init; umbel ca --dir other issue batch-8 --out other",
    );

    let foreign_identity = "--cert other/batch-8.pem --key other/batch-8.key";
    let own_identity = "--cert factory/batch-7.pem --key factory/batch-7.key";
    for (arguments, code, expected) in [
        (
            format!("--server https://localhost:1 --ca ca/ca.pem {own_identity}"),
            1,
            "firewall",
        ),
        (
            format!("--server https://no-such-host.invalid --ca ca/ca.pem {own_identity}"),
            1,
            "on the network?",
        ),
        (
            format!("--server $API --ca other/ca.pem {own_identity}"),
            2,
            "--ca FILE",
        ),
        (
            format!("--server $API --ca ca/ca.pem {foreign_identity}"),
            2,
            "--bootstrap",
        ),
        (
            "--server $API --ca ca/ca.pem".to_owned(),
            2,
            "no provisioning credentials",
        ),
        (
            "--server $API --ca ca/ca.pem --token umbel_pat_x".to_owned(),
            2,
            "",
        ),
        (
            format!("--server http://localhost {own_identity}"),
            2,
            "https://HOST:PORT",
        ),
    ] {
        let refused = shell(
            &node,
            &format!("umbel device --dir new register cam-1 {arguments}"),
        );
        assert_eq!(refused.code, Some(code), "{arguments}: {refused:?}");
        assert!(refused.error.contains(expected), "{arguments}: {refused:?}");
    }

    let early = shell(
        &node,
        &format!("{} {}", faketime_prefix("-40y"), register("cam-1")),
    );
    assert!(early.error.contains("set the clock"), "{early:?}");
    let unregistered = shell(&node, "umbel device --dir unregistered renew");
    assert_eq!(unregistered.code, Some(3), "{unregistered:?}");
    assert!(
        unregistered.error.contains("umbel device register"),
        "{unregistered:?}"
    );

    shell_ok(&node, &register("cam-1"));
    let other = register("cam-2").replace("--dir cam-2", "--dir cam-1");
    let other = shell(&node, &other);
    assert!(other.error.contains("choose another one"), "{other:?}");
    let future = faketime_prefix("+400d");
    let late = shell(&node, &format!("{future} umbel device --dir cam-1 renew"));
    assert_eq!(late.code, Some(3), "{late:?}");
}
