//! Certificates that nobody has to renew.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use umbel_tests::{Cluster, Member, Plan, eventually, outcome};

const DAY: i64 = 24 * 3600;
/// Two thirds of the life of a node's certificate are over then, and all of a server's.
const LATER: i64 = 7 * 365 * DAY;

fn end(node: &Member, certificate: &str) -> f64 {
    let series = "umbel_certificate_expiry_timestamp_seconds";
    node.metric(series, &format!("certificate=\"{certificate}\""))
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn certificates_of_nodes_and_servers_are_renewed_while_all_goes_on() {
    let mut cluster = Cluster::with(Plan {
        has_certificates: true,
        ..Plan::default()
    });
    let mut clocks = Vec::new();
    for n in cluster.indices() {
        clocks.push(cluster.node_mut(n).own_clock());
        cluster.node_mut(n).kill();
        cluster.node_mut(n).start();
        cluster.settled();
    }
    let ends = |which: &str| -> Vec<f64> {
        let nodes = cluster.running();
        nodes.map(|node| end(node, which)).collect()
    };
    let (links, servers) = (ends("link"), ends("server"));
    for clock in &clocks {
        clock.set(LATER).unwrap();
    }
    // A node looks every hour, and whenever its catalog changes.
    let server = cluster.node(0).server();
    let made = [
        "token", "create", "any", "--user", "admin", "--server", &server,
    ];
    let made = cluster.node(0).umbel(&made);
    assert_eq!(made.code, Some(0), "{made:?}");
    let are_later = |which: &str, before: &[f64]| {
        let now = ends(which);
        let mut both = now.iter().zip(before);
        both.all(|(now, before)| now > before).then_some(())
    };
    eventually("every server's certificate is renewed", || {
        are_later("server", &servers)
    });
    // That of a node goes by the time of most clocks, which follows them within seconds, and is looked at when the cluster changes.
    let mut changed = None::<Instant>;
    eventually("every node's certificate is renewed", || {
        if changed.is_none_or(|changed| changed.elapsed() > Duration::from_secs(2)) {
            cluster.token();
            changed = Some(Instant::now());
        }
        are_later("link", &links)
    });
    let port = cluster.node(1).at("mqtts").port();
    let line = format!(
        "openssl s_client -connect localhost:{port} </dev/null 2>/dev/null | openssl x509 -noout -checkend {LATER}"
    );
    let shown = outcome(Command::new("bash").args(["-c", &line]), "");
    assert_eq!(shown.code, Some(0), "the old one is shown: {shown:?}");

    cluster.node_mut(2).kill();
    cluster.node_mut(2).start();
    cluster.settled();
}
