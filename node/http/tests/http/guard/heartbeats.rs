//! Tests of heartbeat authorization.

use super::{
    fixture::{SecureApi, role},
    send_request,
};
use crate::{
    node::device,
    support::{JSON, call},
};

const LAMP: &str = "/api/v1/devices/lamp/heartbeat";

#[tokio::test]
async fn device_sends_only_its_own_heartbeat() {
    let api = SecureApi::new().await;
    let lamp = api.as_device("lamp");
    let send = async |uri: &str| call(&lamp, "POST", uri, &[JSON], "{}".to_owned()).await;
    assert_eq!(
        send(LAMP).await.status,
        200,
        "the device need not be registered"
    );

    api.node.add_device("door", "{}").await;
    let refused = send("/api/v1/devices/door/heartbeat").await;
    let refused = refused.assert_problem(403, "forbidden");
    let detail = "a device certificate gives access only to the resources of that device";
    assert_eq!(refused["detail"], detail);

    let state = async |id: &str| {
        let view = api.node.services.devices.get(&device(id)).await;
        view.expect("readable")
            .expect("a device")
            .record
            .presence
            .as_str()
    };
    assert_eq!(
        (state("lamp").await, state("door").await),
        ("online", "never")
    );
}

#[tokio::test]
async fn other_callers_need_write_permission() {
    let api = SecureApi::new().await;
    api.node.add_device("lamp", "{}").await;
    send_request(&api, "POST", LAMP, &[JSON], "{}")
        .await
        .assert_problem(401, "unauthorized");

    for (name, status) in [("viewer", 403), ("operator", 200)] {
        let token = api.people.token(name, role(name));
        let token = (token.0, token.1.as_str());
        let response = send_request(&api, "POST", LAMP, &[token, JSON], "{}").await;
        assert_eq!(response.status, status, "{name}");
        let unknown = "/api/v1/devices/nowhere/heartbeat";
        let response = send_request(&api, "POST", unknown, &[token, JSON], "{}").await;
        assert_eq!(response.status, if status == 200 { 404 } else { 403 });
    }
}
