//! `umbel-loadtest compare` with the brokers that are installed.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{
    fs,
    path::Path,
    process::{Command, Output, Stdio},
};

use serde_json::Value;

/// Runs a comparison whose temporary files are in `folder`, and returns its values.
fn compare(folder: &Path, arguments: &[&str]) -> (Output, Value) {
    let report = folder.join("report.json");
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .arg("compare")
        .args(arguments)
        .arg("--json")
        .arg(&report)
        .env("TMPDIR", folder)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let values =
        fs::read(&report).map_or(Value::Null, |text| serde_json::from_slice(&text).unwrap());
    drop(fs::remove_file(report));
    (output, values)
}

/// Returns each broker's values for a measure of the first workload.
fn measured<'a>(values: &'a Value, measure: &str) -> Option<&'a Value> {
    let rows = values.pointer("/0/rows").unwrap().as_array().unwrap();
    let row = rows
        .iter()
        .find(|row| row.get("measure").unwrap() == measure);
    row?.get("values")
}

/// Processes whose command line has this text.
fn processes(text: &str) -> Vec<String> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
    lines.filter(|line| line.contains(text)).collect()
}

#[test]
#[ignore = "slow, system: needs other brokers"]
fn every_installed_broker_runs_and_is_cleaned_up() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = [
        "--rounds=1",
        "--connections=200",
        "--publishers=20",
        "--publishes=2000",
        "--rest-seconds=0",
    ];

    let (output, values) = compare(folder.path(), &arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(!stderr.contains("could not do it"), "{stderr}");

    let rows = values[0]["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 6, "{values:#}");
    let rate = rows
        .iter()
        .find(|row| row["measure"] == "publishes a second");
    let rate = &rate.unwrap()["values"];
    for (peer, name) in [
        ("umbel", "umbel"),
        ("mosquitto", "mosquitto"),
        ("nats", "nats-server"),
        ("rabbitmq", "rabbitmq"),
        ("rumqttd", "rumqttd"),
    ] {
        let is_measured = rate[peer][0].as_f64() > Some(1.0);
        let is_skipped = stderr.contains(&format!("{name} is not installed"));
        assert!(is_measured != is_skipped, "{peer}: {stderr}\n{values:#}");
    }

    let leftovers: Vec<_> = fs::read_dir(folder.path()).unwrap().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
    let leftovers = processes(&folder.path().display().to_string());
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
#[ignore = "slow, system: needs other brokers"]
fn shapes_report_a_cost_per_operation_for_each_broker() {
    let folder = tempfile::tempdir().unwrap();
    let shape = folder.path().join("own.toml");
    fs::write(
        &shape,
        "devices = 50\nduration = \"2s\"\n[telemetry]\nevery = \"10ms\"",
    )
    .unwrap();
    let shape = shape.to_str().unwrap();
    let both = "--only=umbel,mosquitto";
    let (output, values) = compare(folder.path(), &[shape, both, "--rounds=2"]);
    assert!(output.status.success(), "{output:?}");
    let rows = values[0]["rows"].as_array().unwrap();
    let cost = rows
        .iter()
        .find(|row| row["measure"] == "CPU a message delivered, µs");
    for peer in ["umbel", "mosquitto"] {
        let rounds = cost.unwrap()["values"][peer].as_array().unwrap();
        assert_eq!(rounds.len(), 2, "{values:#}");
        assert!(
            rounds.iter().all(|cost| cost.as_f64() > Some(0.0)),
            "{values:#}"
        );
    }
}

#[test]
#[ignore = "slow, system: needs other brokers"]
fn a_tls_shape_runs_only_against_brokers_with_tls() {
    let folder = tempfile::tempdir().unwrap();
    let shape = folder.path().join("own.toml");
    fs::write(
        &shape,
        "devices = 20\nduration = \"3s\"\n[tls]\nrequired = true\nresume = true\n\
         [storm]\nafter = \"500ms\"",
    )
    .unwrap();

    let arguments = [
        shape.to_str().unwrap(),
        "--only=umbel,mosquitto,rumqttd",
        // It is never started, so it need not be installed.
        "--rumqttd=/bin/false",
        "--rounds=1",
    ];
    let (output, values) = compare(folder.path(), &arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(!stderr.contains("could not do it"), "{stderr}");
    assert!(stderr.contains("rumqttd has no TLS"), "{stderr}");

    let resumed = measured(&values, "sessions resumed").unwrap();
    for peer in ["umbel", "mosquitto"] {
        assert!(resumed[peer][0].as_f64() > Some(0.0), "{values:#}");
    }
    let memory = measured(&values, "memory a device, bytes");
    assert!(memory.is_none(), "too few devices for {memory:?}");

    fs::remove_file(shape).unwrap();
    let leftovers: Vec<_> = fs::read_dir(folder.path()).unwrap().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
#[ignore = "slow, system: needs other brokers"]
fn the_basics_are_measured_over_mutual_tls() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = [
        "--tls",
        "--only=umbel,mosquitto",
        "--rounds=1",
        "--connections=50",
        "--publishers=5",
        "--publishes=50",
        "--rest-seconds=0",
    ];

    let (output, values) = compare(folder.path(), &arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(!stderr.contains("could not do it"), "{stderr}");

    assert_eq!(values[0]["work"], "basics, mutual TLS");
    let rate = measured(&values, "publishes a second").unwrap();
    for peer in ["umbel", "mosquitto"] {
        assert!(rate[peer][0].as_f64() > Some(1.0), "{values:#}");
    }
}

#[test]
fn an_unsupported_comparison_is_rejected_with_its_reason() {
    let folder = tempfile::tempdir().unwrap();
    for (arguments, expected) in [
        (&["shadow-churn"][..], "shadows"),
        (&["telemetry-http"], "HTTP"),
        (&["telemetry", "--tls"], "--tls"),
        (&["--mosquitto=/nowhere", "--only=mosquitto"], "/nowhere"),
        (&["--rounds=0"], "--rounds"),
    ] {
        let (output, _) = compare(folder.path(), arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.contains(expected),
            "{stderr}"
        );
    }
}
