//! The commands that import devices and issue certificates.

use std::fs;

use serde_json::json;
use umbel_pki::{ValidityPeriod, load_certificates};
use umbel_tests::{Node, eventually};

use super::{
    alerts::{alert, send},
    enrolment::{shell, shell_ok, start_tls_node_with},
};

#[test]
fn commands_keep_the_columns_of_a_file_and_set_the_validity_of_certificates() {
    let node = start_tls_node_with("[provisioning]\ncertificate_validity = \"40d\"\n");
    for id in ["a", "b"] {
        let file = format!("ID;Type;Site;tags.owner\r\n{id};door;hq;anna\r\n");
        fs::write(node.folder().join(format!("{id}.csv")), file).unwrap();
    }
    shell_ok(
        &node,
        "umbel ctl device import a.csv --certificates --out new
         umbel ctl device import a.csv --certificates --out new
         umbel ctl device import a.csv --certificates --out new --reissue --valid-for 2y
         umbel ca issue --from b.csv --out new --valid-for 50d
         umbel ctl device create c --valid-for 60d
         umbel ctl device create d --valid-for 70d --ca-dir ca
         umbel ca --dir ca issue e --out new --valid-for 80d
         umbel ca --dir factory init
         umbel ca --dir factory issue batch --out factory
         umbel ca --dir factory import factory --bootstrap",
    );
    let register = "umbel device --dir f register f --server $API --ca ca/ca.pem --cert factory/batch.pem --key factory/batch.key";
    eventually("the listener trusts the bootstrap CA", || {
        (shell(&node, register).code == Some(0)).then_some(())
    });
    shell_ok(&node, "umbel device --dir f renew --force --valid-for 30d");
    let extended = shell(&node, "umbel device --dir f renew --force --valid-for 41d");
    assert!(
        format!("{extended:?}").contains("at most 40d"),
        "{extended:?}"
    );

    for (file, days) in [
        ("new/a/device.pem", 40),
        ("new/a.2/device.pem", 730),
        ("new/b.pem", 50),
        ("c/device.pem", 60),
        ("d/device.pem", 70),
        ("new/e.pem", 80),
        ("f/certs/device.pem", 30),
    ] {
        let chain = load_certificates(&node.folder().join(file)).unwrap();
        let period = ValidityPeriod::from_certificate(chain.first().unwrap()).unwrap();
        assert_eq!(
            (period.not_after - period.not_before) / 86_400,
            days,
            "{file}"
        );
    }
    for id in ["a", "b"] {
        let device = node
            .http("GET", &format!("/api/v1/devices/{id}"), &[], b"")
            .json();
        assert_eq!(
            [&device["type"], &device["site"], &device["tags"]["owner"]],
            ["door", "hq", "anna"]
        );
    }
}

#[test]
fn an_import_saves_only_the_earlier_keys_of_its_own_devices() {
    let node = start_tls_node_with("");
    // A file in place of a device's directory leaves the keys on the server.
    let failed = shell(
        &node,
        "printf '%s\\n' id a b > first.csv; mkdir blocked; touch blocked/a
         umbel ctl device import first.csv --certificates --out blocked",
    );
    assert!(failed.error.contains("cannot save"), "{failed:?}");

    for (out, ids, expected) in [
        ("unrelated", "x", "x\n"),
        ("overlapping", "a y", "a\ny\n"),
        ("repeated", "a b", "a\nb\n"),
        ("delivered", "a b", ""),
    ] {
        let script = format!(
            "printf '%s\\n' id {ids} > next.csv
             umbel ctl device import next.csv --certificates --out {out} >&2
             ls {out}"
        );
        assert_eq!(shell_ok(&node, &script).trim(), expected.trim(), "{out}");
    }
}

#[test]
fn commands_warn_if_the_ca_shortens_the_validity() {
    let node = start_tls_node_with("");
    for (validity, warns) in [("30y", true), ("1y", false)] {
        fs::write(node.folder().join("a.csv"), format!("id\na{validity}\n")).unwrap();
        for command in [
            "ctl device import a.csv --certificates --out imported",
            "ca issue --from a.csv --out new",
            "ctl device create b$TIME",
            "ctl device create c$TIME --ca-dir ca",
            "ca --dir ca issue d$TIME --out new",
        ] {
            let line = format!("TIME={validity}; umbel {command} --valid-for $TIME");
            let outcome = shell(&node, &line);
            assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
            let warning = "warning: New certificates expire with their CA";
            assert_eq!(
                outcome.error.contains(warning),
                warns,
                "{line}: {outcome:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_crash_during_an_import_fires_the_built_in_alert() {
    let mut node = Node::start();
    let frequent = json!({"spec": {"every": "1s"}});
    send(&node, "PATCH", "alert-rules/imports-failing", &frequent);
    let ids: Vec<_> = (0..100_000).map(|number| format!("d{number}")).collect();
    let file = format!("id\n{}", ids.join("\n"));
    let import = node.http(
        "POST",
        "/api/v1/device-imports",
        &[("Content-Type", "text/csv")],
        file.as_bytes(),
    );
    assert_eq!(import.status, 202);

    node.kill();
    node.restart();
    let firing = alert(&node, "imports-failing", "firing");
    assert_eq!(firing["group"], import.json()["id"]);
}
