//! Who may say that a device is there.

use super::{
    ask,
    people::{Door, role},
};
use crate::{
    node::device,
    support::{JSON, call},
};

const LAMP: &str = "/api/v1/devices/lamp/heartbeat";

#[tokio::test]
async fn a_device_speaks_for_itself_and_for_no_other() {
    let door = Door::new().await;
    let lamp = door.as_device("lamp");
    let send = async |uri: &str| call(&lamp, "POST", uri, &[JSON], "{}".to_owned()).await;
    assert_eq!(send(LAMP).await.status, 200, "it need not be known");
    door.node.add_device("door", "{}").await;
    let refused = send("/api/v1/devices/door/heartbeat").await;
    let refused = refused.is_problem(403, "forbidden");
    let detail = "a device certificate gives access only to the resources of that device";
    assert_eq!(refused["detail"], detail);
    let state = async |id: &str| {
        let found = door.node.services.devices.get(&device(id)).await;
        found
            .expect("readable")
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
async fn others_need_the_right_to_change_the_device() {
    let door = Door::new().await;
    door.node.add_device("lamp", "{}").await;
    ask(&door, "POST", LAMP, &[JSON], "{}")
        .await
        .is_problem(401, "unauthorized");
    for (name, status) in [("viewer", 403), ("operator", 200)] {
        let token = door.people.token(name, role(name));
        let token = (token.0, token.1.as_str());
        let answer = ask(&door, "POST", LAMP, &[token, JSON], "{}").await;
        assert_eq!(answer.status, status, "{name}");
        let unknown = "/api/v1/devices/nowhere/heartbeat";
        let answer = ask(&door, "POST", unknown, &[token, JSON], "{}").await;
        assert_eq!(answer.status, if status == 200 { 404 } else { 403 });
    }
}
