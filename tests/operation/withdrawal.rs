//! Revoking a credential also ends the streams, uploads and connections that use it.

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Exchange, Https, Node, RawMqtt, framed};

const PASSWORD: &str = "a long enough phrase 42";
const NONE: &Value = &Value::Null;

fn streams(caller: &Https) -> [Exchange; 3] {
    ["events", "events/digest", "messages?filter=a/b"].map(|path| {
        let mut stream = caller.begin("GET", path, 0);
        assert_eq!(stream.status(), 200);
        stream
    })
}

/// Begins an upload, and waits until the node has authorized it and is writing its file.
fn upload(node: &Node, caller: &Https) -> Exchange {
    let mut upload = caller.begin("PUT", "devices/cam/events/e/attachments/clip", 2);
    upload.send(b"x");
    umbel_tests::eventually("the upload runs", || {
        let mut files = node
            .folder()
            .join("data/state/media/incoming")
            .read_dir()
            .ok()?;
        files.next().map(drop)
    });
    upload
}

fn assert_upload_rejected(mut upload: Exchange, admin: &Https) {
    upload.send(b"x");
    assert_eq!(upload.finish().status, 401);
    assert_eq!(admin.call("GET", "devices/cam/events/e", NONE).status, 404);
}

#[test]
fn streams_and_uploads_end_with_their_token_session_or_user() {
    let node = Node::start();
    let admin = Https::administrator(&node);
    let user = json!({ "spec": { "password": PASSWORD, "roles": ["operator"] } });
    admin.ok("PUT", "users/anna", &user);
    admin.ok("PUT", "devices/cam", &json!({}));
    let spec = json!({ "spec": { "user": "anna" } });
    let caller = |created: Value| admin.with_token(created["token"].as_str().unwrap());
    let assert_ends_on = |caller: &Https, withdraw: &dyn Fn() -> Value| {
        let (open_streams, running_upload) = (streams(caller), upload(&node, caller));
        let response = withdraw();
        // The node applies a change shortly after acknowledging it.
        umbel_tests::eventually("the node rejects the credential", || {
            (caller.call("GET", "devices/cam", NONE).status == 401).then_some(())
        });
        assert_upload_rejected(running_upload, &admin);
        for stream in open_streams {
            stream.finish();
        }
        response
    };

    let first = caller(admin.ok("PUT", "tokens/box", &spec).json());
    let replace = json!({ "spec": { "secret": null } });
    let second = caller(assert_ends_on(&first, &|| {
        admin.ok("PATCH", "tokens/box", &replace).json()
    }));
    let third = caller(assert_ends_on(&second, &|| {
        admin.ok("DELETE", "tokens/box", NONE);
        admin.ok("PUT", "tokens/box", &spec).json()
    }));

    let login = json!({ "name": "anna", "password": PASSWORD });
    let login = admin.ok("POST", "login", &login);
    let cookie = login
        .header("set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    let session_streams = streams(&admin.with_header("Cookie", cookie));
    let disable = json!({ "spec": { "disabled": true } });
    assert_ends_on(&third, &|| admin.ok("PATCH", "users/anna", &disable).json());
    for stream in session_streams {
        stream.finish();
    }
}

#[test]
fn an_upload_does_not_complete_after_its_certificate_was_revoked() {
    let node = Node::start();
    let (admin, identity) = (Https::administrator(&node), node.issue("cam"));
    admin.ok("PUT", "devices/cam", &json!({}));
    let pem = json!({ "pem": std::fs::read_to_string(&identity.0).unwrap() });
    admin.ok("POST", "certificates", &pem);
    let running = upload(
        &node,
        &Https::new(node.endpoints.api, &node.endpoints.ca, Some(&identity)),
    );
    admin.ok("POST", "devices/cam/certificates/revoke", &json!({}));
    assert_upload_rejected(running, &admin);
}

#[test]
fn an_mqtt_connection_ends_when_its_password_is_replaced() {
    let listener = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"password\"\n";
    let node = ConfiguredNode::start(listener, |_| {});
    let key = std::fs::read_to_string(node.folder().join("data/local-admin-token")).unwrap();
    let bearer = format!("Bearer {}", key.trim());
    let put = |path: &str, spec: Value| {
        let headers = [
            ("authorization", &*bearer),
            ("content-type", "application/json"),
        ];
        let body = json!({ "spec": spec }).to_string();
        let response = node.http("PUT", &format!("/api/v1/{path}"), &headers, body.as_bytes());
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    let statement = json!({ "Effect": "Allow", "Action": "iot:*", "Resource": "*" });
    put(
        "policies/shop",
        json!({ "Version": "2012-10-17", "Statement": [statement] }),
    );
    put("roles/till", json!({ "policy": "shop" }));
    let [mut anna, mut ben] = ["anna", "ben"].map(|user| {
        put(
            &format!("users/{user}"),
            json!({ "password": PASSWORD, "roles": ["till"] }),
        );
        // MQTT 3.1.1 with a clean session, a user name and a password.
        let mut body = b"\0\x04MQTT\x04\xc2\0\x3c".to_vec();
        for text in [user, user, PASSWORD] {
            body.extend(u16::try_from(text.len()).unwrap().to_be_bytes());
            body.extend(text.as_bytes());
        }
        umbel_tests::eventually("the user connects", || {
            let mut client = RawMqtt::open(node.listener_address("mqtt"));
            client.send(&framed(0x10, &body));
            (client.packet()? == [0x20, 2, 0, 0]).then_some(client)
        })
    });
    put(
        "users/anna",
        json!({ "password": "another long phrase 43", "roles": ["till"] }),
    );
    assert!(anna.is_closed_by_peer());
    ben.send(&[0xc0, 0]);
    assert_eq!(ben.packet(), Some(vec![0xd0, 0]));
}
