//! The client IDs and topics that each style of credential can use.

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::{
    C, T, W,
    claims::define_template,
    platform::{Platform, policy},
    wire::{Client, Connection},
};

pub(super) fn connect(client: &Client) -> Connection {
    eventually(format!("{client} connects"), || client.connect().ok())
}

#[track_caller]
fn assert_refused(client: &Client, cause: &str) {
    let error = client.connect().err().unwrap_or_default();
    assert!(error.contains(cause), "{client}: {error:?}");
}

#[test]
fn credential_device_and_client_id_stay_apart() {
    let platform = Platform::start();
    platform.reset(false);
    an_empty_id_leaves_the_device_connected(&platform);
    a_wildcard_takes_no_id_from_other_credentials(&platform);
    a_claim_provisions_new_devices_only(&platform);
    groups_allow_more_only_on_request(&platform);
    policies_read_the_subject_but_no_forged_address(&platform);
    sessions_end_with_their_user(&platform);
    a_token_that_moves_to_another_user_loses_its_connection(&platform);
}

fn a_token_that_moves_to_another_user_loses_its_connection(platform: &Platform) {
    let [token, other] = [(); 2].map(|()| platform.enroll(C::Token, T::Wss));
    let mut connection = connect(&token);
    platform.patch(
        &format!("tokens/{}", token.name),
        &json!({"user": other.name}),
    );
    eventually("the connection closes", || {
        (!connection.is_open()).then_some(())
    });
    connect(&token);
}

fn sessions_end_with_their_user(platform: &Platform) {
    let resumes = |client: &Client| {
        eventually(format!("{client} connects"), || {
            client.connect_persistent().ok()
        })
        .is_resumed
    };
    let first = platform.enroll(C::Password, T::Tls);
    let second = platform.enroll(C::Password, T::Tls);
    let path = format!("users/{}", first.name);
    assert!(!resumes(&first));

    platform.api("DELETE", &path, &Value::Null);
    platform.put(&path, &json!({"roles": ["mqtt"], "password": first.secret}));
    assert!(!resumes(&first));
    assert!(resumes(&first));

    assert_refused(&second.with_id(&first.id), "client ID belongs to");
    platform.api("DELETE", &path, &Value::Null);
    assert!(!resumes(&second.with_id(&first.id)));

    let token = platform.enroll(C::Token, T::AlpnWebSocket);
    let successor = platform.enroll(C::Token, T::Wss).with_id(&token.id);
    assert!(!resumes(&token));
    platform.api("DELETE", &format!("users/{}", token.name), &Value::Null);
    assert!(!resumes(&successor));
}

fn allow_everything(platform: &Platform, client: &Client) {
    platform.api(
        "PUT",
        &format!("certificates/{}/policies/any", client.certificate),
        &Value::Null,
    );
}

fn an_empty_id_leaves_the_device_connected(platform: &Platform) {
    let client = platform.enroll(C::Imported, T::Tls);
    assert!(connect(&client.with_id("")).may_publish(&client.name));
    let mut device = connect(&client);
    assert_refused(&client.with_id(""), "client ID belongs to");
    allow_everything(platform, &client);
    let mut programs = ["", ""].map(|id| connect(&client.with_id(id)));
    assert!(device.is_open() && programs.iter_mut().all(Connection::is_open));
}

fn a_wildcard_takes_no_id_from_other_credentials(platform: &Platform) {
    let [own_certificate, imported, unattached, fleet_certificate] = [
        C::OwnCertificate,
        C::Imported,
        C::Unattached,
        C::FleetCertificate,
    ]
    .map(|credential| platform.enroll(credential, T::Tls));
    allow_everything(platform, &own_certificate);
    allow_everything(platform, &imported);
    assert_refused(&own_certificate.with_id("app"), "certificate belongs to");
    assert_refused(
        &unattached.with_id(&own_certificate.name),
        "has other credentials",
    );
    assert_refused(&fleet_certificate.with_id("unknown"), "not listed");
    let mut camera = connect(&fleet_certificate);
    assert_refused(
        &unattached.with_id(&fleet_certificate.name),
        "has other credentials",
    );
    assert!(camera.is_open());
    let plain = platform.enroll(C::ClientId, T::Tcp);
    connect(&plain);
    assert_refused(&unattached.with_id(&plain.name), "has other credentials");

    assert_refused(&imported.with_id(&unattached.name), "client ID belongs to");
    platform.withdraw(W::DetachThing, &imported);
    assert_refused(&imported.with_id(&unattached.name), "client ID belongs to");
    for thing in [&imported.name, &unattached.name] {
        platform.aws(
            "PUT",
            &format!("/things/{thing}/principals"),
            &imported,
            &json!({}),
        );
        connect(&imported.with_id(thing));
    }
}

fn a_claim_provisions_new_devices_only(platform: &Platform) {
    define_template(platform);
    platform.api("PUT", "devices/pump", &json!({}));
    let victim = platform.enroll(C::Imported, T::Tls);
    connect(&victim);

    let mut client = platform.enroll(C::Unattached, T::Tls);
    let unattached = platform.enroll(C::Unattached, T::Tls);
    connect(&unattached);
    let keys =
        connect(&client.with_id("pump")).request("$aws/certificates/create/json", &json!({}));
    let provision = |name: &str| {
        let mut claim = connect(&client.with_id(name));
        let body = json!({"certificateOwnershipToken": keys["certificateOwnershipToken"], "parameters": {"Name": name}});
        claim.request("$aws/provisioning-templates/pumps/provision/json", &body)
    };
    assert_eq!(provision(&victim.name)["statusCode"], 409);
    assert_eq!(provision(&unattached.name)["statusCode"], 409);
    assert_eq!(provision("pump")["thingName"], "pump");

    let [pem, key] = ["certificatePem", "privateKey"].map(|field| keys[field].as_str().unwrap());
    platform.install(&mut client, pem, key);
    assert!(connect(&client.with_id("pump-jobs")).may_publish("pump"));
}

fn groups_allow_more_only_on_request(platform: &Platform) {
    platform.put("groups/hall", &json!({"policies": ["any"]}));
    let [certificate_client, jwt_client] =
        [C::OwnCertificate, C::JwtDevice].map(|credential| platform.enroll(credential, T::Tls));
    let wait_for_group = |client| {
        eventually("the group's policy applies", || {
            connect(client).may_publish("other").then_some(())
        });
    };
    wait_for_group(&certificate_client);
    assert!(!connect(&jwt_client).may_publish("other"));
    platform.patch("authorizers/jwt", &json!({"group_allows": true}));
    wait_for_group(&jwt_client);
}

fn policies_read_the_subject_but_no_forged_address(platform: &Platform) {
    platform.put(
        "policies/any",
        &policy(
            "Allow",
            &[
                "client/*",
                "topic/${umbel:Subject}",
                "topic/${aws:SourceIp}",
            ],
        ),
    );
    for (transport, trusts_header) in [(T::Ws, true), (T::AlpnWebSocket, false)] {
        let mut app = platform.enroll(C::HttpApp, transport);
        app.id = format!("{}.app", app.name);
        app.headers = "X-Forwarded-For: 192.0.2.7\r\n";
        let mut connection = eventually("the new policy applies", || {
            let mut connection = connect(&app);
            (!connection.may_publish(&app.id) && connection.may_publish(&app.name))
                .then_some(connection)
        });
        assert_eq!(connection.may_publish("192.0.2.7"), trusts_header);
        assert!(!connection.may_publish("127.0.0.1"));
    }
}
