//! Tests each fleet behavior against a faulty broker.

use std::{path::Path, sync::Arc, thread, time::Duration};

use rcgen::{CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::ring, pki_types::PrivateKeyDer},
};

use crate::run::{
    count, run_shape,
    stub::{Fault, Stub},
    wait_for,
};

#[test]
fn heartbeats_are_packets_or_messages() {
    let heartbeat = |method| {
        let stub = Stub::start(Fault::None);
        let shape = format!(
            "devices = 10\nduration = \"3s\"\n[heartbeat]\nevery = \"1s\"\nby = \"{method}\""
        );
        let (_, report) = run_shape(&stub, &shape, &[]);
        (report, stub.messages())
    };
    let (report, messages) = heartbeat("ping");
    assert!(
        report["ping"]["count"].as_u64().unwrap() >= 20,
        "{report:#}"
    );
    assert_eq!(messages, 0);
    let send_count = report["latencies"]["send"]["count"].as_u64();
    assert!(send_count >= Some(20), "{report:#}");
    let (report, messages) = heartbeat("qos1");
    assert_eq!(messages, 30, "{report:#}");
    assert_eq!(count(&report, "acknowledged"), 30, "{report:#}");
}

#[test]
fn a_shadow_update_without_an_answer_is_not_accepted() {
    let shape = "devices = 50\nduration = \"2s\"\n[shadow]\nevery = \"500ms\"";
    let sound = Stub::start(Fault::None);
    let (_, report) = run_shape(&sound, shape, &[]);
    assert_eq!(count(&report, "updates_accepted"), 200, "{report:#}");
    assert_eq!(report["update"]["count"], 200);

    let wrong = Stub::start(Fault::Loses);
    let (_, report) = run_shape(&wrong, shape, &[]);
    assert!(wrong.injected_faults() > 5);
    assert_eq!(
        count(&report, "unanswered"),
        wrong.injected_faults(),
        "{report:#}"
    );
    let accepted = wrong.messages() - wrong.injected_faults();
    assert_eq!(count(&report, "updates_accepted"), accepted, "{report:#}");
}

#[test]
#[ignore = "slow"]
fn devices_that_miss_a_change_are_counted() {
    for via in ["topics", "shadow"] {
        let shape = format!(
            "devices = 60\nduration = \"1s\"\n[desired]\nafter = \"100ms\"\nvia = \"{via}\""
        );
        let sound = Stub::start(Fault::None);
        let (output, report) = run_shape(&sound, &shape, &[]);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(count(&report, "followed"), 60, "{via}: {report:#}");

        let wrong = Stub::start(Fault::Loses);
        let (output, report) = run_shape(&wrong, &shape, &[]);
        assert!(!output.status.success(), "{output:?}");
        assert!(wrong.injected_faults() >= 10);
        assert_eq!(
            count(&report, "left_behind"),
            wrong.injected_faults(),
            "{via}: {report:#}"
        );
        assert_eq!(
            count(&report, "followed"),
            60 - wrong.injected_faults(),
            "{via}: {report:#}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn silent_devices_are_offline_when_their_keep_alive_is_over_and_not_before() {
    let shape = r#"
        devices = 40
        duration = "5s"
        keep_alive = "2s"
        [heartbeat]
        every = "1s"
        [silence]
        share = 0.5
        after = "100ms"
    "#;
    let faults = [
        (Fault::None, 20, 0),
        (Fault::Loses, 18, 0),
        (Fault::Hasty, 20, 20),
    ];
    for (fault, declared, falsely) in faults {
        let stub = Stub::start(fault);
        let (output, report) = run_shape(&stub, shape, &[]);
        let counts = ["silenced", "declared_offline", "falsely_offline"];
        let counts = counts.map(|name| count(&report, name));
        assert_eq!(counts, [20, declared, falsely], "{fault:?}: {report:#}");
        assert_eq!(count(&report, "still_online"), 20 - declared, "{fault:?}");
        assert_eq!(output.status.success(), declared == 20, "{output:?}");
        assert_eq!(count(&report, "connections_lost"), 0, "{report:#}");
        assert_eq!(report["latencies"]["offline"]["count"], declared);
    }
}

#[test]
fn the_will_of_a_broken_connection_is_timed_from_the_break() {
    let stub = Stub::start(Fault::None);
    let shape = "devices = 20\nduration = \"3s\"\n[heartbeat]\nevery = \"1s\"\n\
                 [silence]\nshare = 1.0\nafter = \"100ms\"\ncut = true";
    let (output, report) = run_shape(&stub, shape, &[]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(count(&report, "declared_offline"), 20, "{report:#}");
    assert_eq!(count(&report, "falsely_offline"), 0, "{report:#}");
    let offline = &report["latencies"]["offline"];
    // The keep-alive is a minute.
    assert!(offline["max_ms"].as_f64() < Some(10_000.0), "{report:#}");
}

#[test]
fn concurrent_connects_respect_the_limit() {
    let stub = Stub::start(Fault::None);
    stub.set_stalled(true);
    let shape = "devices = 100\nconnecting_max = 5\nconnect_rate = 10000.0\nduration = \"1s\"";
    let report = thread::scope(|scope| {
        let run = scope.spawn(|| run_shape(&stub, shape, &[]).1);
        wait_for(|| stub.accepted() >= 5);
        // Give the queued clients time to exceed the limit.
        thread::park_timeout(Duration::from_millis(300));
        assert_eq!(stub.accepted(), 5);
        stub.set_stalled(false);
        run.join().unwrap()
    });
    assert_eq!(report["connected"], 100, "{report:#}");
}

#[test]
#[ignore = "slow"]
fn each_device_verifies_broadcasts() {
    let shape = "devices = 30\nduration = \"2s\"\n[broadcast]\nevery = \"50ms\"";
    let faults = [
        (Fault::None, "received", 39),
        (Fault::Loses, "lost", 3),
        (Fault::Doubles, "doubled", 1),
        (Fault::Swaps, "reordered", 1),
    ];
    for (fault, name, messages) in faults {
        let stub = Stub::start(fault);
        let (_, report) = run_shape(&stub, shape, &[]);
        assert_eq!(count(&report, name), 30 * messages, "{fault:?}: {report:#}");
    }
}

#[test]
fn flapping_devices_do_not_affect_other_measurements() {
    let stub = Stub::start(Fault::None);
    let shape = r#"
        devices = 50
        duration = "3s"
        [flapping]
        share = 0.1
        every = "200ms"
        away = "200ms"
        [telemetry]
        every = "200ms"
    "#;
    let (output, report) = run_shape(&stub, shape, &[]);
    assert!(output.status.success(), "{output:?}");
    let left = count(&report, "left");
    assert!((15..=40).contains(&left), "{report:#}");
    assert_eq!(count(&report, "sent"), count(&report, "received"));
    // Only the 45 others report.
    assert!((630..=720).contains(&count(&report, "sent")), "{report:#}");
    assert_eq!(count(&report, "connections_lost"), 0);
}

#[test]
fn reconnect_latency_includes_a_broker_stall() {
    let stub = Stub::start(Fault::None);
    let shape = "devices = 100\nduration = \"4s\"\n[storm]\nafter = \"300ms\"";
    let report = thread::scope(|scope| {
        let run = scope.spawn(|| run_shape(&stub, shape, &[]).1);
        // Stall the broker at the first reconnect.
        wait_for(|| stub.connects() > 100);
        stub.stall_for(Duration::from_secs(1));
        run.join().unwrap()
    });
    let reconnect = &report["latencies"]["reconnect"];
    assert_eq!(reconnect["count"], 100, "{report:#}");
    assert!(reconnect["p50_ms"].as_f64().unwrap() > 1000.0, "{report:#}");
    assert_eq!(report["connected"], 100);
}

#[test]
fn slow_readers_cause_a_backlog_in_the_broker() {
    let shape = |share: &str| {
        format!(
            "devices = 5\nduration = \"2s\"\n[broadcast]\nevery = \"10ms\"\nbytes = 65536\nqos = 0\n{share}"
        )
    };
    let all_read = Stub::start(Fault::None);
    run_shape(&all_read, &shape(""), &[]);
    let stub = Stub::start(Fault::None);
    let (_, report) = run_shape(&stub, &shape("[slow_readers]\nshare = 0.2"), &[]);
    assert!(
        stub.max_backlog() > 100,
        "{} packets waited",
        stub.max_backlog()
    );
    assert!(
        all_read.max_backlog() < 100,
        "{} packets waited",
        all_read.max_backlog()
    );
    // The other 4 devices receive every message.
    assert_eq!(count(&report, "received"), 4 * count(&report, "sent"));
    assert_eq!(count(&report, "dropped"), 0);
}

#[test]
fn posted_messages_are_checked_like_others() {
    let shape = r#"
        devices = 20
        duration = "2s"
        [heartbeat]
        by = "http"
        [http]
        [telemetry]
        every = "200ms"
    "#;
    for (fault, lost) in [(Fault::None, false), (Fault::Loses, true)] {
        let stub = Stub::start(fault);
        let http = stub.http.to_string();
        let (_, report) = run_shape(&stub, shape, &["--http", &http]);
        assert!(stub.messages() >= 180, "{report:#}");
        assert_eq!(
            count(&report, "acknowledged"),
            stub.messages(),
            "{report:#}"
        );
        assert_eq!(count(&report, "lost"), stub.injected_faults(), "{report:#}");
        assert_eq!(stub.injected_faults() > 0, lost);
    }
}

#[test]
fn heartbeats_without_a_topic_are_posted_for_each_device_and_answered() {
    let shape = r#"
        devices = 20
        duration = "3s"
        [heartbeat]
        every = "1s"
        by = "http"
        [http]
        path = "/api/v1/devices/{device}/heartbeat"
    "#;
    let stub = Stub::start(Fault::None);
    let http = stub.http.to_string();
    let (_, report) = run_shape(&stub, shape, &["--http", &http]);
    assert!(stub.messages() >= 40, "{report:#}");
    assert_eq!(count(&report, "acknowledged"), stub.messages());
    assert_eq!(count(&report, "lost"), 0, "{report:#}");
}

/// Creates the TLS settings of a server, and writes its CA certificate to `ca`.
pub(super) fn tls_acceptor(ca: &Path) -> TlsAcceptor {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(ca, issuer.pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    #[expect(deprecated, reason = "a peer without post-quantum key exchange")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

#[test]
#[ignore = "slow"]
fn devices_resume_their_own_tls_sessions_only_if_enabled() {
    let folder = tempfile::tempdir().unwrap();
    let ca = folder.path().join("ca.pem");
    let acceptor = tls_acceptor(&ca);

    for resume in [true, false] {
        let stub = Stub::start_with(Fault::None, Some(acceptor.clone()));
        let shape = format!(
            "devices = 20\nduration = \"4s\"\n[tls]\nrequired = true\nresume = {resume}\n[storm]\nafter = \"200ms\""
        );
        let (output, report) = run_shape(&stub, &shape, &["--ca", ca.to_str().unwrap()]);
        let returned = count(&report, "connects") - 20;
        assert!(returned > 0, "{output:?}");
        // A device has nothing to resume at its first connection.
        let due = if resume { returned } else { 0 };
        assert_eq!(count(&report, "resumed"), due, "{report:#}");
    }
}

#[test]
fn in_pairs_half_of_the_devices_publish_and_each_message_arrives_once() {
    let shape = "devices = 11\nduration = \"2s\"\n[telemetry]\nevery = \"500ms\"\njitter = 0.0\npairs = true";
    let (_, report) = run_shape(&Stub::start(Fault::None), shape, &[]);
    assert_eq!(
        ["received", "doubled", "lost"].map(|name| count(&report, name)),
        [20, 0, 0],
        "{report:#}"
    );
}
