//! Automatic certificate renewal.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use umbel_tests::{Cluster, ClusterOptions, Member, eventually, outcome};

const DAY: i64 = 24 * 3600;
/// Past two thirds of a node certificate's lifetime, and past the expiry of a server certificate.
const LATER: i64 = 7 * 365 * DAY;

fn expiry_time(node: &Member, certificate: &str) -> f64 {
    let series = "umbel_certificate_expiry_timestamp_seconds";
    node.metric(series, &format!("certificate=\"{certificate}\""))
}

#[test]
#[ignore = "slow, system: needs OpenSSL"]
fn node_and_server_certificates_are_renewed_without_downtime() {
    let mut cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let mut clocks = Vec::new();
    for n in cluster.indices() {
        clocks.push(cluster.node_mut(n).fake_clock());
        cluster.node_mut(n).kill();
        cluster.node_mut(n).start();
        cluster.wait_until_stable();
    }
    let expiries = |kind: &str| -> Vec<f64> {
        let nodes = cluster.running();
        nodes.map(|node| expiry_time(node, kind)).collect()
    };
    let (link_expiries, server_expiries) = (expiries("link"), expiries("server"));
    for clock in &clocks {
        clock.set(LATER).unwrap();
    }
    // A node checks hourly and on every catalog change.
    let server = cluster.node(0).server();
    let token_creation = [
        "token", "create", "any", "--user", "admin", "--server", &server,
    ];
    let token_creation = cluster.node(0).umbel(&token_creation);
    assert_eq!(token_creation.code, Some(0), "{token_creation:?}");
    let are_later = |kind: &str, before: &[f64]| {
        let current = expiries(kind);
        let mut pairs = current.iter().zip(before);
        pairs
            .all(|(current, before)| current > before)
            .then_some(())
    };
    eventually("every server's certificate is renewed", || {
        are_later("server", &server_expiries)
    });
    // Node certificates use the majority clock, which catches up within seconds, and are checked
    // when the cluster changes.
    let mut changed_at = None::<Instant>;
    eventually("every node's certificate is renewed", || {
        if changed_at.is_none_or(|changed_at| changed_at.elapsed() > Duration::from_secs(2)) {
            cluster.token();
            changed_at = Some(Instant::now());
        }
        are_later("link", &link_expiries)
    });
    let port = cluster.node(1).listener_address("mqtts").port();
    let line = format!(
        "openssl s_client -connect localhost:{port} </dev/null 2>/dev/null | openssl x509 -noout -checkend {LATER}"
    );
    let expiry_check = outcome(Command::new("bash").args(["-c", &line]), "");
    assert_eq!(
        expiry_check.code,
        Some(0),
        "the server presents the old certificate: {expiry_check:?}"
    );

    cluster.node_mut(2).kill();
    cluster.node_mut(2).start();
    cluster.wait_until_stable();
}
