//! Tests of the certificate endpoints: register, list, count and revoke.

use serde_json::{Value, json};
use umbel_core::certificates::Month;

use crate::support::{Api, JSON};

const ALL: &str = "/api/v1/certificates";

fn one(id: &str) -> String {
    format!("{ALL}/{id}")
}

/// Registers a new certificate of the device. Returns its ID and its PEM text.
async fn add(api: &Api, device: &str) -> (String, String) {
    let pem = api.node.certificate(device);
    let id = api
        .node
        .services
        .certificates
        .read(&pem)
        .expect("a certificate")
        .id
        .to_string();
    let body = json!({ "pem": pem }).to_string();
    let answer = api.send("POST", ALL, &[JSON], &body).await;
    assert_eq!(answer.status, 201, "{answer:?}");
    assert_eq!(answer.header("location"), one(&id));
    (id, pem)
}

async fn latest(api: &Api) -> Value {
    let log = api.get("/api/v1/audit?limit=1").await.json();
    log["items"][0].clone()
}

#[tokio::test]
async fn certificates_are_paginated_and_filtered() {
    let api = Api::new().await;
    let mut all = Vec::new();
    for device in ["lamp", "door", "lamp"] {
        let (id, pem) = add(&api, device).await;
        all.push((id, pem, device));
    }
    all.sort();
    let (id, pem, device) = all[0].clone();
    let mut page = api.get(&format!("{ALL}?limit=2")).await.json();
    assert_eq!(page["items"].as_array().map(Vec::len), Some(2));
    assert_eq!(page["items"][0]["device"], device);
    assert!(page["items"][0].get("pem").is_none(), "lists omit the PEM");
    let next = page["next"].take();
    let rest = api
        .get(&format!(
            "{ALL}?limit=2&cursor={}",
            next.as_str().expect("more")
        ))
        .await;
    assert_eq!(rest.json()["items"][0]["id"], all[2].0);
    for (query, count) in [
        ("device=lamp", 2),
        ("status=active&status=revoked", 3),
        ("status=REVOKED", 0),
        ("ends_before=2000-01-01T00:00:00Z", 0),
    ] {
        let page = api.get(&format!("{ALL}?{query}")).await.json();
        assert_eq!(
            page["items"].as_array().map(Vec::len),
            Some(count),
            "{query}"
        );
    }
    for query in [
        "status=good",
        "issuer=ab",
        "device=a/b",
        "ends_from=soon",
        "by=x",
    ] {
        let refused = api.get(&format!("{ALL}?{query}")).await;
        refused.assert_problem(400, "invalid-request");
    }
    let shown = api.get(&one(&id)).await.json();
    assert_eq!(
        (&shown["pem"], &shown["status"]),
        (&json!(pem), &json!("active"))
    );
    let of_lamp = api.get("/api/v1/devices/lamp/certificates").await.json();
    assert_eq!(of_lamp["items"].as_array().map(Vec::len), Some(2));
    let expiry = api
        .node
        .services
        .certificates
        .read(&pem)
        .expect("a certificate")
        .not_after;
    let ends = api.get(&format!("{ALL}/expiry")).await.json();
    assert_eq!(
        ends,
        json!({ "months": { Month::containing(expiry).to_string(): 3 } })
    );
}

#[tokio::test]
async fn revocation_reports_disconnected_clients_and_is_audited() {
    let api = Api::new().await;
    let (id, _) = add(&api, "lamp").await;
    api.node.connect_as("lamp", &id).await;
    let revoke = format!("{}/revoke", one(&id));
    let answer = api.send("POST", &revoke, &[JSON], "{}").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let told = answer.json();
    assert_eq!(told["disconnected"], json!(["lamp"]));
    assert_eq!(told["certificates"][0]["status"], "revoked");
    let entry = latest(&api).await;

    assert_eq!(
        [&entry["verb"], &entry["kind"], &entry["name"]],
        ["revoke", "certificate", &id]
    );
    assert_eq!(entry["after"]["disconnected"], json!(["lamp"]));
    let activate = format!("{}/activate", one(&id));
    let refused = api.send("POST", &activate, &[JSON], "{}").await;
    let problem = refused.assert_problem(409, "conflict");
    assert_eq!(
        problem["detail"],
        "a certificate that is revoked cannot become active"
    );
    assert_eq!(api.send("DELETE", &one(&id), &[], "").await.status, 204);
    assert_eq!(api.get(&one(&id)).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn device_revocation_covers_all_certificates_or_a_period() {
    let api = Api::new().await;
    let revoke = "/api/v1/devices/lamp/certificates/revoke";
    let refused = api.send("POST", revoke, &[JSON], "{}").await;
    refused.assert_problem(404, "not-found");
    add(&api, "lamp").await;
    add(&api, "lamp").await;
    let answer = api.send("POST", revoke, &[JSON], "{}").await;
    assert_eq!(
        answer.json()["certificates"].as_array().map(Vec::len),
        Some(2)
    );
    let past = api.send(
        "POST",
        revoke,
        &[JSON],
        r#"{"until":"2020-01-01T00:00:00Z"}"#,
    );
    past.await.assert_problem(400, "invalid-request");
    let until = api.send(
        "POST",
        revoke,
        &[JSON],
        r#"{"until":"2090-01-01T00:00:00Z"}"#,
    );
    assert_eq!(until.await.status, 200);
    let entry = latest(&api).await;
    assert_eq!([&entry["verb"], &entry["device"]], ["revoke", "lamp"]);
    assert_eq!(entry["after"]["until"], "2090-01-01T00:00:00Z");
}

#[tokio::test]
async fn invalid_certificate_error_names_the_field() {
    let api = Api::new().await;
    for (body, pointer) in [
        (r#"{"pem":"x"}"#, "#/pem"),
        (r#"{"pem":PEM,"status":"good"}"#, "#/status"),
        (r#"{"pem":PEM,"device":"a/b"}"#, "#/device"),
    ] {
        let body = body.replace("PEM", &json!(api.node.certificate("lamp")).to_string());
        let refused = api.send("POST", ALL, &[JSON], &body).await;
        let problem = refused.assert_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], pointer);
    }
    let refused = api.get(&format!("{ALL}/abc")).await;
    refused.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn attached_policy_cannot_be_deleted() {
    let api = Api::new().await;
    let (id, _) = add(&api, "lamp").await;
    let policy = "/api/v1/policies/lamps";
    let open = r#"{"spec":{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}}"#;
    let attach = format!("{}/policies/lamps", one(&id));
    let early = api.send("PUT", &attach, &[], "").await;
    let problem = early.assert_problem(404, "not-found");
    assert!(problem["detail"].to_string().contains("lamps"), "{problem}");
    assert_eq!(api.send("PUT", policy, &[JSON], open).await.status, 201);
    for _ in 0..2 {
        let known = api.send("PUT", &attach, &[], "").await;
        assert_eq!(known.json()["policies"], json!(["lamps"]), "{known:?}");
    }
    let entry = latest(&api).await;
    assert_eq!(
        [&entry["verb"], &entry["kind"], &entry["name"]],
        ["create", "attachment", "lamps"]
    );
    assert_eq!(entry["after"]["certificate"], id);
    assert_eq!(entry["device"], "lamp");
    let shown = api.get(policy).await.json();
    assert_eq!(shown["spec"].as_object().map(serde_json::Map::len), Some(2));

    let list = format!("{ALL}?policy=lamps");
    let holders = async || {
        api.get(&list).await.json()["items"]
            .as_array()
            .map(Vec::len)
    };
    assert_eq!(holders().await, Some(1));
    for path in [policy, &format!("{policy}?dry_run=true")] {
        let held = api.send("DELETE", path, &[], "").await;
        let problem = held.assert_problem(409, "conflict");
        assert!(problem["detail"].to_string().contains(&id));
    }
    let detached = api.send("DELETE", &attach, &[], "").await;
    assert_eq!(detached.json()["policies"], json!([]));
    assert_eq!(holders().await, Some(0));
    let tag = api.get(policy).await.header("etag").to_owned();
    let other = api.send("DELETE", policy, &[("if-match", "\"1\"")], "");
    other.await.assert_problem(412, "precondition-failed");
    let gone = api.send("DELETE", policy, &[("if-match", &tag)], "").await;
    assert_eq!(gone.status, 204, "{gone:?}");
}
