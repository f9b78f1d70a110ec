//! Tests the delays, timeouts, retries and sessions of devices, and a generator that falls behind.

use std::{
    fs,
    process::Child,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::run::{
    count, run_shape, run_shape_with,
    shapes::tls_acceptor,
    stub::{Fault, Stub},
    wait_for,
};

fn interrupt(program: &Child) {
    kill_process(Pid::from_child(program), Signal::INT).unwrap();
}

fn pause_worker(program: &Child, pause: Duration) {
    let children =
        fs::read_to_string(format!("/proc/{0}/task/{0}/children", program.id())).unwrap();
    let worker = Pid::from_raw(children.trim().parse().unwrap()).unwrap();
    kill_process(worker, Signal::STOP).unwrap();
    let paused = Instant::now();
    wait_for(|| paused.elapsed() >= pause);
    kill_process(worker, Signal::CONT).unwrap();
}

#[test]
fn each_tls_flight_and_each_answer_is_delayed() {
    let ca = tempfile::NamedTempFile::new().unwrap();
    let stub = Stub::start_with(Fault::None, Some(tls_acceptor(ca.path())));
    let shape = r#"
        devices = 3
        duration = "100ms"
        drain = "1m"
        connection.delay = "300ms"
        desired = { after = "0s", via = "shadow" }
    "#;
    let (output, report) = run_shape(&stub, shape, &["--ca", ca.path().to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    // ClientHello, Finished with CONNECT, and SUBSCRIBE.
    assert!(
        report["connect"]["p50_ms"].as_f64() >= Some(900.0),
        "{report:#}"
    );
    assert!(
        report["latencies"]["follow"]["p50_ms"].as_f64() >= Some(300.0),
        "{report:#}"
    );
}

#[test]
fn devices_have_a_will_seven_filters_and_a_share_of_persistent_sessions() {
    let stub = Stub::start(Fault::None);
    let shape = r#"
        devices = 8
        duration = "0s"
        [session]
        will = "gone/{device}"
        shadow_filters = true
        filter = "commands/{device}/#"
        persistent = 0.25
    "#;
    let (_, report) = run_shape(&stub, shape, &[]);
    let connects = stub.connect_packets();
    assert_eq!(
        connects
            .iter()
            .filter(|connect| !connect.clean_session)
            .count(),
        2
    );
    for connect in connects {
        let id = connect.client_id;
        assert_eq!(connect.last_will.unwrap().topic, format!("gone/{id}"));
        assert_eq!(
            stub.filters()
                .iter()
                .filter(|filter| filter.contains(&id))
                .count(),
            7
        );
    }
    assert!(report["causes"]["closed"].is_null(), "unknown is not zero");
}

#[test]
fn devices_keep_arriving_at_a_stalled_server_and_time_out() {
    let stub = Stub::start(Fault::None);
    stub.set_stalled(true);
    let shape = r#"
        devices = 20
        connection = { timeout = "100ms", retry = "never" }
    "#;
    let (output, _) = run_shape(&stub, shape, &[]);
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("no answer within 0.1 s"), "{error}");
    wait_for(|| stub.accepted() == 20);
}

#[test]
fn fixed_retries_do_not_back_off() {
    let stub = Stub::start(Fault::Refuses);
    let shape = r#"
        devices = 1
        connection = { retry = "fixed", retry_after = "1ms" }
    "#;
    run_shape_with(&stub, shape, &[], |program| {
        // With backoff, these attempts would take minutes.
        wait_for(|| stub.connects() >= 20);
        interrupt(program);
    });
}

#[test]
fn a_burst_does_not_wait_for_responses() {
    let stub = Stub::start(Fault::Loses);
    let shape = r#"
        devices = 1
        duration = "1m"
        shadow.every = "1h"
        burst = { after = "0s", duration = "1m", every = "10ms" }
    "#;
    let (_, report) = run_shape_with(&stub, shape, &[], |program| {
        wait_for(|| stub.injected_faults() >= 3);
        interrupt(program);
    });
    assert!(count(&report, "updates_accepted") >= 10, "{report:#}");
    assert!(count(&report, "unanswered") >= 3, "{report:#}");
}

#[test]
fn a_late_generator_keeps_its_connections_and_reports_an_invalid_run() {
    let stub = Stub::start(Fault::None);
    let page = tempfile::NamedTempFile::new().unwrap();
    // The pause finds some devices connected, and others in the middle of an attempt.
    let shape = r#"
        devices = 100
        connect_rate = 100.0
        duration = "500ms"
        heartbeat.every = "3s"
        connection = { delay = "200ms", timeout = "6s" }
    "#;
    let options = ["--lag-max=2s", "--html", page.path().to_str().unwrap()];
    let (output, report) = run_shape_with(&stub, shape, &options, |program| {
        wait_for(|| stub.connects() >= 30);
        pause_worker(program, Duration::from_secs(7));
    });
    assert_eq!(report["failures"], serde_json::json!({}));
    assert_eq!(report["connected"], 100);

    assert_eq!(report["valid"], false);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8(output.stderr)
            .unwrap()
            .contains("invalid run")
    );
    assert!(fs::read_to_string(page).unwrap().contains("invalid run"));
}

#[test]
fn a_device_reconnects_if_the_server_does_not_answer_its_ping() {
    let stub = Stub::start(Fault::None);
    let shape = "devices = 1\nduration = \"1m\"\nheartbeat.every = \"1s\"";
    let (_, report) = run_shape_with(&stub, shape, &[], |program| {
        wait_for(|| stub.connects() >= 1);
        stub.set_stalled(true);
        wait_for(|| stub.accepted() >= 2);
        interrupt(program);
    });
    let missed = &report["failures"]["no PINGRESP within a heartbeat"];
    assert!(missed.as_u64() >= Some(1), "{report:#}");
}
