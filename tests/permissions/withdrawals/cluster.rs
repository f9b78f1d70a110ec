//! A withdrawal reaches the other nodes of a cluster.

use serde_json::{Value, json};
use umbel_pki::Signer;
use umbel_tests::{Cluster, ClusterOptions, Session, eventually};

use super::platform::{DAY, policy};
use crate::permissions::client::now;

fn call(cluster: &Cluster, method: &str, path: &str, body: &Value) {
    let path = format!("/api/v1/{path}");
    eventually(&path, || {
        let response = cluster.node(0).http(
            method,
            &path,
            &[("content-type", "application/json")],
            body.to_string().as_bytes(),
        );
        response.ok().filter(|response| {
            response.status < 300 || method == "DELETE" && response.status == 404
        })
    });
}

#[test]
#[ignore = "slow: three nodes"]
fn changed_records_reach_the_connections_of_a_node_that_was_paused() {
    let cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        extra_config: "[[listener]]\nname = 'registered'\nkind = 'tls'\nbind = '127.0.0.1:0'\nidentity = 'registered-certificate'",
        ..ClusterOptions::default()
    });
    let api = |method, path: &str, body: &Value| call(&cluster, method, path, body);
    let import = |pem: &str, thing: Option<&str>| {
        let item = json!({"pem": pem, "status": "ACTIVE", "thing": thing, "policies": ["any"]});
        api(
            "POST",
            "imports/aws",
            &json!({"items": [{"certificate": item}]}),
        );
    };
    api(
        "PUT",
        "policies/any",
        &json!({"spec": policy("Allow", &["*"])}),
    );
    api(
        "PUT",
        "policies/nothing",
        &json!({"spec": policy("Deny", &["*"])}),
    );
    api(
        "PUT",
        "groups/quarantine",
        &json!({"spec": {"policies": ["nothing"]}}),
    );

    let folder = cluster.issue("unused");
    let ca = Signer::create("foreign", now()).unwrap();
    let mut clients = ["detached", "deleted", "quarantined"].map(|device| {
        let (certificate, key) = ca.issue_unnamed(DAY, now()).unwrap();
        let file = folder.join(device);
        std::fs::write(&file, format!("{}{key}", certificate.pem)).unwrap();
        api("PUT", &format!("devices/{device}"), &json!({}));
        import(&certificate.pem, Some(device));
        let sessions = [1, 2].map(|node| {
            let mut session = Session::new(&format!("{device}.{node}")).with_certificate(
                &folder.join("ca.pem"),
                &file,
                &file,
            );
            eventually("the client connects", || {
                session
                    .try_open(cluster.node(node).listener_address("registered"))
                    .filter(|code| *code == 0)
            });
            session
        });
        (certificate.pem, sessions)
    });

    cluster.node(2).pause();
    import(&clients[0].0, None);
    api("DELETE", "devices/deleted", &json!({}));
    api(
        "PATCH",
        "devices/quarantined",
        &json!({"groups": ["quarantine"]}),
    );
    for (_, [running, _]) in &mut clients {
        assert_eq!(running.wait_for_close(), Some(0x87));
    }
    cluster.node(2).resume();
    for (_, [_, paused]) in &mut clients {
        assert_eq!(paused.wait_for_close(), Some(0x87));
    }
}

#[test]
#[ignore = "slow: three nodes"]
fn a_changed_inline_policy_reaches_the_connections_of_all_nodes() {
    let cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        extra_config: "[[listener]]\nname = 'registered'\nkind = 'tls'\nbind = '127.0.0.1:0'\nidentity = 'registered-certificate'",
        ..ClusterOptions::default()
    });
    let folder = cluster.issue("unused");
    let file = folder.join("inline");
    let ca = Signer::create("foreign", now()).unwrap();
    let (certificate, key) = ca.issue_unnamed(DAY, now()).unwrap();
    std::fs::write(&file, format!("{}{key}", certificate.pem)).unwrap();
    call(
        &cluster,
        "POST",
        "certificates",
        &json!({"pem": certificate.pem, "origin": "registered"}),
    );
    let base = format!(
        "certificates/{}",
        umbel_pki::certificate_id(&certificate.der)
    );
    let allow = |resource: &str| {
        call(
            &cluster,
            "PUT",
            &format!("{base}/inline-policies/own"),
            &policy("Allow", &[resource]),
        );
    };
    let connect = |node: usize| {
        let mut session = Session::new(&format!("app.{node}")).with_certificate(
            &folder.join("ca.pem"),
            &file,
            &file,
        );
        eventually("the client connects", || {
            session
                .try_open(cluster.node(node).listener_address("registered"))
                .filter(|code| *code == 0)
        });
        session
    };

    allow("*");
    let mut sessions = [0, 1, 2].map(connect);
    cluster.node(2).pause();
    allow("client/app.1");
    cluster.node(2).resume();
    for node in [0, 2] {
        assert_eq!(sessions[node].wait_for_close(), Some(0x87));
    }

    let mut remaining = connect(1);
    call(
        &cluster,
        "DELETE",
        &format!("{base}/policies/own"),
        &Value::Null,
    );
    assert_eq!(remaining.wait_for_close(), Some(0x87));
}
