//! AWS-compatible fleet provisioning over MQTT.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Outcome, eventually};

use super::enrolment::{
    create_bootstrap_ca, publish, shell, shell_ok, start_tls_node, start_tls_node_with,
};

pub(super) const TEMPLATE: &str = r#"
kind: template
name: lamps
spec:
  enabled: true
  document:
    Parameters:
      SerialNumber: {Type: String}
      AWS::IoT::Certificate::Id: {Type: String}
    Resources:
      device:
        Type: AWS::IoT::Thing
        Properties:
          ThingName: {"Fn::Join": ["", ["lamp-", {Ref: SerialNumber}]]}
          ThingTypeName: lamp
          AttributePayload: {serial: {Ref: SerialNumber}}
          ThingGroups: [lamps]
      certificate:
        Type: AWS::IoT::Certificate
        Properties: {CertificateId: {Ref: "AWS::IoT::Certificate::Id"}, Status: Active}
      rights:
        Type: AWS::IoT::Policy
        Properties: {PolicyName: device}
    DeviceConfiguration: {Greeting: {"Fn::Sub": "hello ${SerialNumber}"}}
"#;

/// Publishes to `$aws/{topic}` with the claim certificate and waits for a response on the `response_suffix`
/// subtopic.
fn claim_request(
    node: &ConfiguredNode,
    topic: &str,
    payload: &Value,
    response_suffix: &str,
) -> Outcome {
    fs::write(node.folder().join("payload.json"), payload.to_string()).unwrap();
    let line = format!(
        "mosquitto_rr -h localhost -p $MQTTS --cafile ca/ca.pem --cert factory/batch-7.pem --key factory/batch-7.key \
         -i lamp-1 -q 1 -W 20 -t '$aws/{topic}' -e '$aws/{topic}/{response_suffix}' -m \"$(cat payload.json)\""
    );
    shell(node, &line)
}

pub(super) fn claim_response(
    node: &ConfiguredNode,
    topic: &str,
    payload: &Value,
    response_suffix: &str,
) -> Value {
    let outcome = claim_request(node, topic, payload, response_suffix);
    let parsed = serde_json::from_str(&outcome.out);
    assert!(parsed.is_ok(), "{topic}: {outcome:?}");
    parsed.unwrap()
}

pub(super) const CREATE: &str = "certificates/create/json";
pub(super) const REGISTER: &str = "provisioning-templates/lamps/provision/json";

pub(super) fn register(created: &Value, serial: &str) -> Value {
    json!({
        "certificateOwnershipToken": created["certificateOwnershipToken"],
        "parameters": { "SerialNumber": serial },
    })
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_device_with_a_claim_gets_its_certificate_and_its_name_by_a_template() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    let no_template = claim_response(&node, CREATE, &json!({}), "rejected");
    assert_eq!(
        no_template["errorCode"], "ResourceNotFound",
        "{no_template}"
    );
    fs::write(node.folder().join("lamps.yaml"), TEMPLATE).unwrap();
    shell_ok(&node, "umbel ctl apply -f lamps.yaml");

    let created = claim_response(&node, CREATE, &json!({}), "accepted");
    let text = |field: &str| created[field].as_str().unwrap().to_owned();
    assert_eq!(text("certificateId").len(), 64);
    fs::write(node.folder().join("lamp-1.pem"), text("certificatePem")).unwrap();
    fs::write(node.folder().join("lamp-1.key"), text("privateKey")).unwrap();
    let early = publish(&node, "lamp-1", "lamp-1");
    assert_ne!(
        early.code,
        Some(0),
        "the device is not registered yet: {early:?}"
    );

    let missing = json!({ "certificateOwnershipToken": created["certificateOwnershipToken"] });
    let missing = claim_response(&node, REGISTER, &missing, "rejected");
    assert_eq!(missing["errorCode"], "InvalidParameters", "{missing}");

    let request = register(&created, "1");
    // A device retries if the response was lost.
    for _ in 0..2 {
        let registered = claim_response(&node, REGISTER, &request, "accepted");
        assert_eq!(registered["thingName"], "lamp-1");
        assert_eq!(registered["deviceConfiguration"]["Greeting"], "hello 1");
    }
    let published = publish(&node, "lamp-1", "lamp-1");
    assert_eq!(published.code, Some(0), "{published:?}");

    let device = node.http("GET", "/api/v1/devices/lamp-1", &[], b"").json();
    assert_eq!(device["type"], "lamp");
    assert_eq!(device["attributes"]["serial"], "1");
    assert_eq!(device["groups"], json!(["lamps"]));

    let reused_token = claim_response(&node, REGISTER, &register(&created, "2"), "rejected");
    assert_eq!(
        reused_token["errorCode"],
        "InvalidCertificateOwnershipToken"
    );
    let second_certificate = claim_response(&node, CREATE, &json!({}), "accepted");
    let conflict = claim_response(
        &node,
        REGISTER,
        &register(&second_certificate, "1"),
        "rejected",
    );
    assert_eq!(
        conflict["statusCode"], 409,
        "a device ID registers only once: {conflict}"
    );
    assert!(
        conflict["errorMessage"]
            .as_str()
            .unwrap()
            .contains("`enrolment`")
    );

    eventually("rejections are in the audit log with their cause", || {
        let log = shell_ok(&node, "umbel ctl audit -o json");
        log.contains("InvalidParameters").then_some(())
    });
    assert!(!node.log().contains("PRIVATE KEY"));
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_provisioned_device_is_limited_to_its_templates_policy() {
    const DOCUMENT: &str = r#"{"PolicyDocument": {"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": "iot:Connect", "Resource": "client/*"},
        {"Effect": "Allow", "Action": "iot:Publish", "Resource": "topic/umbel/devices/lamp-1/hello"}]}}"#;
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    let document = DOCUMENT.replace('\n', " ");
    let template = TEMPLATE.replace("{PolicyName: device}", &document);
    fs::write(node.folder().join("lamps.yaml"), template).unwrap();
    shell_ok(&node, "umbel ctl apply -f lamps.yaml");
    for serial in ["1", "2"] {
        let created = claim_response(&node, CREATE, &json!({}), "accepted");
        let registered = claim_response(&node, REGISTER, &register(&created, serial), "accepted");
        let name = registered["thingName"].as_str().unwrap();
        for (field, extension) in [("certificatePem", "pem"), ("privateKey", "key")] {
            let file = node.folder().join(format!("{name}.{extension}"));
            fs::write(file, created[field].as_str().unwrap()).unwrap();
        }
    }
    let is_denied = |device| publish(&node, device, device).error.contains(" authori");
    assert!(!is_denied("lamp-1") && is_denied("lamp-2"));
    let policies = node.http("GET", "/api/v1/policies", &[], b"").json();
    let items = policies["items"].as_array().unwrap();
    assert_eq!(items.len(), 1, "both devices share one policy: {policies}");
    assert_eq!(items[0]["changed_by"], "template:lamps");
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_claim_certificate_allows_only_provisioning() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    // MQTT 3.1.1 closes the connection on an unauthorized publish.
    let line = "mosquitto_pub -h localhost -p $MQTTS --cafile ca/ca.pem --cert factory/batch-7.pem --key factory/batch-7.key \
                -V 311 -i batch-7 -q 1 -t umbel/devices/batch-7/hello -m 1";
    let refused = shell(&node, line);
    assert_ne!(refused.code, Some(0), "{refused:?}");
    let found = node.http("GET", "/api/v1/devices/batch-7", &[], b"");
    assert_eq!(found.status, 404, "a claim certificate creates no device");
}

/// Serves one pre-provisioning hook request according to its serial number, and records it.
fn serve_hook_request(mut stream: TcpStream, requests: &Mutex<Vec<Value>>) {
    let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
    while !received.ends_with(b"}") {
        let bytes_read = stream.read(&mut buffer).unwrap();
        assert!(bytes_read > 0, "truncated request");
        received.extend(&buffer[..bytes_read]);
    }

    let received = String::from_utf8(received).unwrap();
    let (_, body) = received.split_once("\r\n\r\n").unwrap();
    let request: Value = serde_json::from_str(body).unwrap();

    let response = match request["parameters"]["SerialNumber"].as_str() {
        Some("1") => json!({
            "allowProvisioning": true,
            "parameterOverrides": { "SerialNumber": "hall" },
        }),
        Some("2") => json!({ "allowProvisioning": false }),
        _ => json!("nonsense"),
    };
    requests.lock().unwrap().push(request);

    let response = response.to_string();
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
        response.len()
    );
    stream.write_all((head + &response).as_bytes()).unwrap();
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn the_hook_can_deny_provisioning_or_override_parameters() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);
    // The thread ends with the test process.
    drop(thread::spawn(move || {
        for stream in listener.incoming() {
            serve_hook_request(stream.unwrap(), &recorded);
        }
    }));

    let hooks =
        format!("\n[provisioning]\nhooks = {{ inventory = \"http://{address}/devices\" }}\n");
    let node = start_tls_node_with(&hooks);
    create_bootstrap_ca(&node);
    let arn = "arn:aws:lambda:eu-central-1:000000000000:function:inventory";
    let template = TEMPLATE.replace(
        "  enabled: true",
        &format!("  enabled: true\n  hook: {arn}"),
    );
    fs::write(node.folder().join("lamps.yaml"), template).unwrap();
    shell_ok(&node, "umbel ctl apply -f lamps.yaml");

    let created = claim_response(&node, CREATE, &json!({}), "accepted");
    for (serial, code) in [("2", "AccessDenied"), ("3", "InvalidResult")] {
        let refused = claim_response(&node, REGISTER, &register(&created, serial), "rejected");
        assert_eq!(refused["errorCode"], code, "{refused}");
    }
    let registered = claim_response(&node, REGISTER, &register(&created, "1"), "accepted");
    assert_eq!(
        registered["thingName"], "lamp-hall",
        "the hook's override applies"
    );

    let requests = requests.lock().unwrap();
    let request = requests.last().unwrap();
    assert_eq!(request["clientId"], "lamp-1");
    assert_eq!(request["certificateId"], created["certificateId"]);
    assert_eq!(request["certificatePem"], created["certificatePem"]);
    assert_eq!(request["claimCertificateId"].as_str().unwrap().len(), 64);
    let template = request["templateArn"].as_str().unwrap();
    assert!(template.ends_with("provisioningtemplate/lamps"));

    eventually("each rejection is in the audit log with its cause", || {
        let log = shell_ok(&node, "umbel ctl audit -o json");
        let is_logged = log.contains("AccessDenied") && log.contains("InvalidResult");
        is_logged.then_some(())
    });
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_template_dry_run_creates_nothing() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    fs::write(node.folder().join("lamps.yaml"), TEMPLATE).unwrap();
    shell_ok(&node, "umbel ctl apply -f lamps.yaml");

    let line = "umbel ctl provisioning test lamps --certificate factory/batch-7.pem";
    let output = shell_ok(&node, &format!("{line} --parameter SerialNumber=1"));
    for part in ["lamp-1", "serial=1", "Greeting=hello 1"] {
        assert!(output.contains(part), "{part}: {output}");
    }
    let response = node.http("GET", "/api/v1/devices/lamp-1", &[], b"");
    assert_eq!(response.status, 404, "a dry run creates no device");

    let assert_rejected = |line: &str, expected: &str| {
        let outcome = shell(&node, line);
        assert_eq!(outcome.code, Some(3), "{line}: {outcome:?}");
        assert!(outcome.error.contains(expected), "{line}: {outcome:?}");
    };
    assert_rejected(line, "`SerialNumber` is missing");
    shell_ok(&node, "umbel ca --dir ca issue lamp-1 --out ca");
    let line = "umbel ctl provisioning test lamps -p SerialNumber=1 --certificate";
    assert_rejected(&format!("{line} ca/lamp-1.pem"), "no bootstrap CA");
    assert_rejected(&format!("{line} factory/ca.pem"), "handshake would fail");

    let published = publish(&node, "lamp-1", "ca/lamp-1");
    assert_eq!(published.code, Some(0), "{published:?}");
    assert_rejected(&format!("{line} factory/batch-7.pem"), "`enrolment`");
    assert_rejected(
        "umbel ctl provisioning test nothing",
        "no template `nothing`",
    );
}
