//! Devices that nobody knows, with certificates that somebody else signed with openssl.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{Authority, Outcome, Running, Served, eventually, mosquitto};

use super::{
    enrolment::{DOORS, done, shell},
    provisioning_log::logged,
};

const LOCAL: &str = r#"
[[listener]]
name = "local"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "anonymous"
"#;

const LAMPS: &str = r#"
kind: template
name: lamps
spec:
  enabled: true
  document:
    Resources:
      device:
        Type: AWS::IoT::Thing
        Properties:
          ThingName: {"Fn::Join": ["", ["lamp-", {Ref: "AWS::IoT::Certificate::SerialNumber"}]]}
          ThingTypeName: lamp
          AttributePayload: {maker: {Ref: "AWS::IoT::Certificate::Organization"}}
      certificate:
        Type: AWS::IoT::Certificate
        Properties: {CertificateId: {Ref: "AWS::IoT::Certificate::Id"}, Status: ACTIVE}
"#;

/// A node, and the authority of a maker that nobody here has the key of.
fn started() -> Served {
    let doors = format!("{DOORS}{LOCAL}");
    let node = Served::start(&doors, |folder| drop(Authority::create(folder)));
    done(
        &node,
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout maker.key -out maker.pem -days 30 -subj /O=Acme/CN=Maker \
           -addext basicConstraints=critical,CA:TRUE 2>/dev/null",
    );
    node
}

/// Has the maker sign a device; `NAME.pem`, `NAME.key`.
fn signed(node: &Served, name: &str, subject: &str) {
    let line = format!(
        "openssl req -newkey rsa:2048 -nodes -keyout {name}.key -subj {subject} -out {name}.csr 2>/dev/null
         printf 'basicConstraints=CA:FALSE\\n' > leaf.ext
         openssl x509 -req -in {name}.csr -CA maker.pem -CAkey maker.key -CAcreateserial -days 9 -extfile leaf.ext \
           -out {name}.pem 2>/dev/null"
    );
    done(node, &line);
}

fn import(node: &Served, more: &str) {
    done(
        node,
        &format!("umbel ca import acme --certificate maker.pem {more}"),
    );
}

/// Publishes as a device. A client that sees its connection end without an answer tries again until its time is up.
fn publish(node: &Served, pair: &str, device: &str) -> Outcome {
    let line = format!(
        "timeout 4 mosquitto_pub -h localhost -p $MQTTS --cafile ca/ca.pem --cert {pair}.pem --key {pair}.key \
         -V 311 -i {device} -q 1 -t umbel/devices/{device}/hello -m 1"
    );
    shell(node, &line)
}

fn is_let_in(node: &Served, pair: &str, device: &str) -> bool {
    publish(node, pair, device).code == Some(0)
}

/// Listeners do not know a new authority in the moment in which it is in the catalog.
fn on_record(node: &Served, pair: &str, device: &str) -> Value {
    eventually(format!("{pair} is on record"), || {
        assert!(!is_let_in(node, pair, device), "nobody activated it");
        let known = node.http("GET", "/api/v1/certificates", &[], b"").json();
        let known = known["items"].as_array()?;
        let is_it = |one: &&Value| one["common_name"] == pair;
        known.iter().find(is_it).cloned()
    })
}

fn audited(node: &Served, word: &str) {
    eventually(format!("{word} is in the audit log"), || {
        let log = done(node, "umbel ctl audit -o json");
        log.contains(word).then_some(())
    });
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_device_that_nobody_knows_waits_on_record_until_somebody_activates_it() {
    let node = started();
    import(&node, "--newcomers register");
    let topic = "$aws/events/certificates/registered/#";
    let mut listening = mosquitto(
        "mosquitto_sub",
        node.at("local"),
        &[
            "-t", topic, "-C", "1", "-W", "60", "-q", "1", "-i", "listener", "-c",
        ],
    );
    let listening = Running::start(&mut listening);
    eventually("somebody listens", || {
        let client = node.http("GET", "/api/v1/clients/listener", &[], b"");
        (client.status == 200 && client.json()["subscriptions"] == 1).then_some(())
    });
    signed(&node, "door-1", "/CN=door-1");
    let known = on_record(&node, "door-1", "door-1");
    assert_eq!(known["status"], "pending_activation", "{known}");
    assert_eq!(known["origin"], "first-connect", "{known}");
    let event: Value = serde_json::from_str(&listening.finish()).unwrap();
    assert_eq!(event["certificateId"], known["id"]);
    assert_eq!(event["certificateStatus"], "PENDING_ACTIVATION");
    assert_eq!(event["caCertificateId"], known["issuer"]);
    let curl = "curl -sS -o /dev/null -w '%{http_code}' --cacert ca/ca.pem --cert door-1.pem --key door-1.key \
                $API/api/v1/devices/door-1";
    assert_eq!(done(&node, curl), "401", "nor does HTTPS let it in");

    done(&node, "umbel ctl certificate activate door-1.pem");
    assert!(is_let_in(&node, "door-1", "door-1"));
    done(&node, "umbel ctl certificate revoke door-1.pem");
    assert!(!is_let_in(&node, "door-1", "door-1"));

    // Whoever is on record goes on, whatever becomes of the others.
    signed(&node, "door-2", "/CN=door-2");
    done(&node, "umbel ctl certificate add door-2.pem");
    import(&node, "--newcomers refuse");
    signed(&node, "door-3", "/CN=door-3");
    eventually("strangers are refused, and told so", || {
        let refused = publish(&node, "door-3", "door-3");
        refused.error.contains("authori").then_some(())
    });
    assert!(is_let_in(&node, "door-2", "door-2"));
    audited(&node, "newcomers: register");
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_template_makes_a_device_of_what_its_certificate_says_and_lets_it_in_at_once() {
    let node = started();
    let early =
        "umbel ca import acme --certificate maker.pem --newcomers register --template lamps";
    assert!(shell(&node, early).error.contains("no template `lamps`"));
    fs::write(
        node.folder().join("lamps.yaml"),
        LAMPS.replace("enabled: true", "enabled: false"),
    )
    .unwrap();
    done(&node, "umbel ctl apply -f lamps.yaml");
    done(&node, early);
    let needed = shell(&node, "umbel ctl delete template lamps");
    assert!(needed.error.contains("authority `acme`"), "{needed:?}");
    signed(&node, "first", "/O=Acme/CN=first/serialNumber=1");
    on_record(&node, "first", "lamp-1");
    logged(&node, "first-connect", "ResourceNotFound", "not enabled");
    fs::write(node.folder().join("lamps.yaml"), LAMPS).unwrap();
    done(&node, "umbel ctl apply -f lamps.yaml");
    eventually("it comes again, and is a lamp", || {
        is_let_in(&node, "first", "lamp-1").then_some(())
    });
    signed(&node, "second", "/O=Acme/CN=second/serialNumber=2");
    let tried = done(
        &node,
        "umbel ctl provisioning test lamps --certificate second.pem",
    );
    assert!(tried.contains("lamp-2"), "{tried}");
    assert!(is_let_in(&node, "second", "lamp-2"), "at its first connect");
    let lamp = node.http("GET", "/api/v1/devices/lamp-2", &[], b"").json();
    assert_eq!(
        (&lamp["type"], &lamp["attributes"]["maker"]),
        (&json!("lamp"), &json!("Acme"))
    );

    // The maker renews it; and nobody gets the name of a device that came by another door.
    signed(&node, "renewed", "/O=Acme/CN=renewed/serialNumber=2");
    assert!(is_let_in(&node, "renewed", "lamp-2"));
    eventually("the one before is over", || {
        (!is_let_in(&node, "second", "lamp-2")).then_some(())
    });
    done(&node, "umbel ca --dir ca issue lamp-3 --out .");
    assert!(is_let_in(&node, "lamp-3", "lamp-3"));
    signed(&node, "thief", "/O=Acme/CN=thief/serialNumber=3");
    assert!(!is_let_in(&node, "thief", "lamp-3"));
    audited(&node, "ResourceConflict");

    signed(&node, "nameless", "/O=Acme/CN=nameless");
    assert!(!is_let_in(&node, "nameless", "nameless"));
    audited(&node, "AWS::IoT::Certificate::SerialNumber");
}

#[test]
#[ignore = "system: needs Mosquitto and OpenSSL"]
fn a_stolen_authority_brings_no_more_devices_than_it_may() {
    let node = started();
    done(
        &node,
        "printf 'kind: authority\nname: acme\nspec:\n  newcomers: register\n  per_minute: 1\n  certificate: |\n' > acme.yaml
         sed 's/^/    /' maker.pem >> acme.yaml; umbel ctl apply -f acme.yaml",
    );
    for name in ["one", "two", "three"] {
        signed(&node, name, &format!("/CN={name}"));
    }
    on_record(&node, "one", "one");
    for name in ["two", "three"] {
        assert!(!is_let_in(&node, name, name));
    }
    audited(&node, "Throttled");
    let metrics = node.http("GET", "/metrics", &[], b"").text();
    assert!(metrics.contains(r#"umbel_provisioning_requests_total{outcome="Throttled"}"#));
}
