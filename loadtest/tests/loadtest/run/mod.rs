//! Verifies the reports of `umbel-loadtest run` against correct and deliberately faulty brokers.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the stub ignores packets that no client sends"
)]

mod devices;
mod shapes;
mod stub;

use std::{
    fs,
    process::{Child, Command, Output, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::run::stub::{Fault, Stub};

/// Twenty devices that publish five times per second.
const TELEMETRY: &str = r#"
    devices = 20
    connect_rate = 500.0
    duration = "2s"
    [telemetry]
    every = "200ms"
"#;

/// Runs a shape and returns the program's output and report.
fn run_shape(stub: &Stub, shape: &str, options: &[&str]) -> (Output, Value) {
    run_shape_with(stub, shape, options, |_| {})
}

/// Like `play`, and calls `meanwhile` while the program runs.
fn run_shape_with(
    stub: &Stub,
    shape: &str,
    options: &[&str],
    meanwhile: impl FnOnce(&Child),
) -> (Output, Value) {
    let folder = tempfile::tempdir().unwrap();
    let (file, report) = (
        folder.path().join("own.toml"),
        folder.path().join("report.json"),
    );
    // Keep the drain short, because a run with lost messages waits for all of it.
    let has_own = shape.contains("drain = ");
    let drain = if has_own { "" } else { "drain = \"1s\"" };
    // A busy test machine must not make the run invalid.
    fs::write(&file, format!("lag_max = \"1h\"\n{drain}\n{shape}")).unwrap();
    let program = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .arg("run")
        .arg(&file)
        .args(["--server", &stub.address.to_string()])
        .arg("--json")
        .arg(&report)
        .args(options)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    meanwhile(&program);
    let output = program.wait_with_output().unwrap();
    let report =
        fs::read(&report).map_or(Value::Null, |text| serde_json::from_slice(&text).unwrap());
    (output, report)
}

/// Waits for a state of the stub. Bounded, because `cargo test` ends no test that hangs.
fn wait_for(state: impl Fn() -> bool) {
    let poll = || Ok(state().then_some(()));
    umbel_testbed::until(Duration::from_secs(30), "the stub's state", poll).unwrap();
}

fn count(report: &Value, name: &str) -> u64 {
    report["counts"][name].as_u64().unwrap_or_default()
}

#[test]
fn a_correct_broker_passes() {
    let stub = Stub::start(Fault::None);
    let (output, report) = run_shape(&stub, TELEMETRY, &[]);
    assert!(output.status.success(), "{output:?}");
    let sent = count(&report, "sent");
    assert!((180..=220).contains(&sent), "{report:#}");
    assert_eq!(sent, stub.messages());
    assert_eq!(sent, count(&report, "received"));
    assert_eq!(sent, count(&report, "acknowledged"));
    for wrong in [
        "lost",
        "dropped",
        "doubled",
        "reordered",
        "unanswered",
        "overdue",
    ] {
        assert_eq!(count(&report, wrong), 0, "{wrong}: {report:#}");
    }
    assert_eq!(report["connected"], 20);
}

#[test]
fn lost_doubled_and_reordered_messages_are_counted() {
    let faults = [
        (Fault::Loses, "lost"),
        (Fault::Cuts, "lost"),
        (Fault::Doubles, "doubled"),
        (Fault::Swaps, "reordered"),
    ];
    for (fault, name) in faults {
        let stub = Stub::start(fault);
        let (output, report) = run_shape(&stub, TELEMETRY, &[]);
        assert!(stub.injected_faults() >= 15, "{fault:?}: {report:#}");
        assert_eq!(
            count(&report, name),
            stub.injected_faults(),
            "{fault:?}: {report:#}"
        );
        assert_eq!(
            output.status.success(),
            name != "lost",
            "{fault:?}: {output:?}"
        );
    }
}

#[test]
fn dropped_qos_0_messages_are_counted_but_do_not_fail_the_run() {
    let stub = Stub::start(Fault::Loses);
    let (output, report) = run_shape(&stub, &format!("{TELEMETRY}\nqos = 0"), &[]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(count(&report, "dropped"), stub.injected_faults());
    assert_eq!(count(&report, "acknowledged"), 0);
}

/// With coordinated omission, only one message per device (about 1%) would appear slow.
#[test]
fn a_stall_delays_every_message_that_was_due() {
    let stub = Stub::start(Fault::None);
    let shape = r#"
        devices = 10
        duration = "3s"
        drain = "1m"
        [telemetry]
        every = "20ms"
        jitter = 0.0
    "#;
    let report = thread::scope(|scope| {
        let run = scope.spawn(|| run_shape(&stub, shape, &[]).1);
        wait_for(|| stub.messages() >= 500);
        stub.stall_for(Duration::from_secs(1));
        run.join().unwrap()
    });
    let deliver = &report["latencies"]["deliver"];
    // A third of all messages came due in that second, and waited half a second on average.
    assert!(deliver["p90_ms"].as_f64().unwrap() > 500.0, "{report:#}");
    assert!(deliver["max_ms"].as_f64().unwrap() > 900.0, "{report:#}");
    // A busy machine may not send all messages in time. The rest count as overdue.
    let due = count(&report, "sent") + count(&report, "overdue");
    assert_eq!(due, 1500, "{report:#}");
    assert_eq!(count(&report, "lost"), 0);
}

#[test]
fn a_broker_that_rejects_all_clients_fails_the_run_with_its_reason() {
    let stub = Stub::start(Fault::Refuses);
    let (output, _) = run_shape(&stub, "devices = 3", &[]);
    assert!(!output.status.success());
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("not authorised"), "{stderr}");
}

#[test]
fn a_run_interrupted_while_connecting_reports_the_connected_count() {
    let stub = Stub::start(Fault::None);
    let shape = "devices = 1000\nconnect_rate = 50.0";
    let (output, report) = run_shape_with(&stub, shape, &[], |program| {
        wait_for(|| stub.connects() >= 10);
        kill_process(Pid::from_child(program), Signal::INT).unwrap();
    });
    assert!(output.status.success(), "{output:?}");
    let connected = report["connected"].as_u64().unwrap();
    assert!((1..1000).contains(&connected), "{report:#}");
}

#[test]
fn a_connection_takes_less_than_a_kilobyte() {
    let stub = Stub::start(Fault::None);
    let shape = r#"
        devices = 5000
        connect_rate = 5000.0
        duration = "2s"
        [telemetry]
        every = "10s"
    "#;
    let (output, report) = run_shape(&stub, shape, &[]);
    assert_eq!(report["connected"], 5000, "{output:?}");
    let bytes = report["own_bytes_per_device"].as_f64().unwrap();
    assert!(bytes > 0.0 && bytes < 1024.0, "{report:#}");
}

#[test]
fn the_html_report_is_self_contained() {
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("report.html");
    let stub = Stub::start(Fault::None);
    run_shape(&stub, TELEMETRY, &["--html", page.to_str().unwrap()]);
    let page = fs::read_to_string(&page).unwrap();
    assert!(
        page.contains("Every acknowledged message arrived."),
        "{page}"
    );
    assert!(page.matches("<polyline").count() >= 5, "{page}");
    for foreign in ["://", "src=", "href=", "url(", "@import", "<script"] {
        assert!(!page.contains(foreign), "{foreign}");
    }
}

#[test]
fn each_second_is_a_line_of_json() {
    let stub = Stub::start(Fault::None);
    let (output, _) = run_shape(&stub, TELEMETRY, &["--lines", "-"]);
    let stdout = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<Value> = stdout
        .lines()
        .filter(|line| line.starts_with('{'))
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert!(lines.len() >= 3, "{stdout}");
    let last = lines.last().unwrap();
    assert_eq!(last["stage"], "finishing");
    assert_eq!(last["counts"]["sent"], stub.messages());
}
