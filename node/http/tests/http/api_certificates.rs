//! Certificates over the API: known, listed, counted, and refused with all that they opened.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use serde_json::{Value, json};
use umbel_actors::{CertificateError, CertificatePage};
use umbel_core::{
    catalog::Name,
    certificate::{
        ByAge, Certificate, CertificateId, Conflict, Expect, Filter, Kept, Month, Status, keep,
    },
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_http::{
    certificates::{Certificates, Changed, Refused},
    port::BoxFuture,
};

use crate::{
    memory::NOW,
    support::{Api, JSON},
};

/// Certificates in a map. Their PEM text is a number and a device.
#[derive(Default)]
pub struct Drawer(Mutex<BTreeMap<CertificateId, Certificate>>);

impl Drawer {
    fn open(&self) -> MutexGuard<'_, BTreeMap<CertificateId, Certificate>> {
        self.0.lock().expect("no test panics in here")
    }

    fn keep(&self, wanted: Certificate) -> Result<Certificate, Refused> {
        let mut all = self.open();
        let kept = keep(all.get(&wanted.id), wanted, Expect::Anything, NOW);
        let kept = match kept.map_err(CertificateError::from)? {
            Kept::As(kept) | Kept::New(kept) => *kept,
        };
        all.insert(kept.id, kept.clone());
        Ok(kept)
    }

    fn change(&self, id: CertificateId, status: Status) -> Result<Changed, Refused> {
        let known = self.open().get(&id).cloned();
        let known = known.unwrap_or_else(|| Certificate::unseen(id, status));
        let kept = self.keep(Certificate { status, ..known })?;
        let client = kept.device.clone().map(ClientId::from);
        Ok(Changed {
            certificates: vec![kept],
            disconnected: client.into_iter().collect(),
            remaining: Vec::new(),
        })
    }
}

fn now<'a, T: Send + 'a>(value: T) -> BoxFuture<'a, T> {
    Box::pin(std::future::ready(value))
}

impl Certificates for Drawer {
    fn read(&self, pem: &str) -> Result<Certificate, Refused> {
        let (number, device) = pem
            .split_once(' ')
            .ok_or_else(|| Refused::Malformed("it is no certificate in PEM form".to_owned()))?;
        let number = number.parse().expect("a number");
        Ok(Certificate {
            device: DeviceId::parse(device).ok(),
            common_name: device.to_owned(),
            serial: "1".to_owned(),
            not_after: NOW,
            pem: pem.to_owned(),
            ..Certificate::unseen(CertificateId::new([number; 32]), Status::Active)
        })
    }

    fn register(&self, certificate: Certificate) -> BoxFuture<'_, Result<Certificate, Refused>> {
        now(self.keep(certificate))
    }

    fn assign(
        &self,
        certificate: Certificate,
        device: Option<DeviceId>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        now(self.keep(Certificate {
            device,
            ..certificate
        }))
    }

    fn govern(
        &self,
        certificate: Certificate,
        policies: Vec<Name>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        now(self.keep(Certificate {
            policies,
            ..certificate
        }))
    }

    fn get(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        now(Ok(self.open().get(&id).cloned()))
    }

    fn list(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<CertificatePage, Refused>> {
        let all = self.open();
        let wanted = all
            .values()
            .filter(|one| filter.matches(one) && after.is_none_or(|after| one.id > after));
        let mut certificates: Vec<_> = wanted.cloned().collect();
        let is_more = certificates.len() > limit;
        certificates.truncate(limit);
        let next = certificates.last().filter(|_| is_more).map(|last| last.id);
        now(Ok(CertificatePage { certificates, next }))
    }

    fn by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> BoxFuture<'_, Result<Vec<Certificate>, Refused>> {
        let (all, mut page) = (self.open(), Vec::new());
        order.merge(
            &mut page,
            all.values().filter(|one| filter.matches(one)).cloned(),
        );
        now(Ok(page))
    }

    fn ends(&self, filter: Filter) -> BoxFuture<'_, Result<BTreeMap<Month, u64>, Refused>> {
        let mut ends = BTreeMap::new();
        for one in self.open().values().filter(|one| filter.matches(one)) {
            *ends.entry(Month::of(one.not_after)).or_default() += 1;
        }
        now(Ok(ends))
    }

    fn set_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        now(self.change(id, status))
    }

    fn revoke_device(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        let theirs = |one: &&Certificate| one.device.as_ref() == Some(&device);
        let ids: Vec<_> = self
            .open()
            .values()
            .filter(theirs)
            .map(|one| one.id)
            .collect();
        if ids.is_empty() && until.is_none() {
            return now(Err(Refused::Nothing("no certificate is known".to_owned())));
        }
        let mut changed = Changed::default();
        for id in ids {
            let one = self.change(id, Status::Revoked).expect("it may be revoked");
            changed.certificates.extend(one.certificates);
        }
        now(Ok(changed))
    }

    fn readmit_device(&self, _device: DeviceId) -> BoxFuture<'_, Result<(), Refused>> {
        now(Ok(()))
    }

    fn delete(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        let mut all = self.open();
        let is_active = all.get(&id).is_some_and(|one| one.status == Status::Active);
        if is_active {
            return now(Err(CertificateError::Conflict(Conflict::Active).into()));
        }
        now(Ok(all.remove(&id)))
    }
}

const ALL: &str = "/api/v1/certificates";

fn one(number: u8) -> String {
    format!("{ALL}/{}", format!("{number:02x}").repeat(32))
}

async fn add(api: &Api, number: u8, device: &str) {
    let body = json!({ "pem": format!("{number} {device}") }).to_string();
    let answer = api.send("POST", ALL, &[JSON], &body).await;
    assert_eq!(answer.status, 201, "{answer:?}");
    assert_eq!(answer.header("location"), one(number));
}

async fn latest(api: &Api) -> Value {
    let log = api.get("/api/v1/audit?limit=1").await.json();
    log["items"][0].clone()
}

#[tokio::test]
async fn certificates_are_listed_in_pages_by_what_they_are() {
    let api = Api::new();
    for (number, device) in [(1, "lamp"), (2, "door"), (3, "lamp")] {
        add(&api, number, device).await;
    }
    let mut page = api.get(&format!("{ALL}?limit=2")).await.json();
    assert_eq!(page["items"].as_array().map(Vec::len), Some(2));
    assert_eq!(page["items"][0]["device"], "lamp");
    assert!(page["items"][0].get("pem").is_none(), "lists are short");
    let next = page["next"].take();
    let rest = api
        .get(&format!(
            "{ALL}?limit=2&cursor={}",
            next.as_str().expect("more")
        ))
        .await;
    assert_eq!(rest.json()["items"][0]["id"], "03".repeat(32));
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
        refused.is_problem(400, "invalid-request");
    }
    let shown = api.get(&one(1)).await.json();
    assert_eq!(
        (&shown["pem"], &shown["status"]),
        (&json!("1 lamp"), &json!("active"))
    );
    let of_lamp = api.get("/api/v1/devices/lamp/certificates").await.json();
    assert_eq!(of_lamp["items"].as_array().map(Vec::len), Some(2));
    let ends = api.get(&format!("{ALL}/expiry")).await.json();
    assert_eq!(ends, json!({ "months": { Month::of(NOW).to_string(): 3 } }));
}

#[tokio::test]
async fn who_revokes_is_told_who_was_thrown_out_and_the_log_knows_it() {
    let api = Api::new();
    add(&api, 1, "lamp").await;
    let revoke = format!("{}/revoke", one(1));
    let answer = api.send("POST", &revoke, &[JSON], "{}").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let told = answer.json();
    assert_eq!(told["disconnected"], json!(["lamp"]));
    assert_eq!(told["certificates"][0]["status"], "revoked");
    let entry = latest(&api).await;
    let id = "01".repeat(32);
    assert_eq!(
        [&entry["verb"], &entry["kind"], &entry["name"]],
        ["revoke", "certificate", &id]
    );
    assert_eq!(entry["after"]["disconnected"], json!(["lamp"]));
    let activate = format!("{}/activate", one(1));
    let refused = api.send("POST", &activate, &[JSON], "{}").await;
    let problem = refused.is_problem(409, "conflict");
    assert_eq!(
        problem["detail"],
        "a certificate that is revoked cannot become active"
    );
    assert_eq!(api.send("DELETE", &one(1), &[], "").await.status, 204);
    assert_eq!(api.get(&one(1)).await.status, 404);
}

#[tokio::test]
async fn a_device_is_revoked_with_all_it_has_or_until_a_time() {
    let api = Api::new();
    let revoke = "/api/v1/devices/lamp/certificates/revoke";
    let refused = api.send("POST", revoke, &[JSON], "{}").await;
    refused.is_problem(404, "not-found");
    add(&api, 1, "lamp").await;
    add(&api, 2, "lamp").await;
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
    past.await.is_problem(400, "invalid-request");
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
async fn what_is_no_certificate_is_refused_by_name() {
    let api = Api::new();
    for (body, pointer) in [
        (r#"{"pem":"x"}"#, "#/pem"),
        (r#"{"pem":"1 lamp","status":"good"}"#, "#/status"),
        (r#"{"pem":"1 lamp","device":"a/b"}"#, "#/device"),
    ] {
        let refused = api.send("POST", ALL, &[JSON], body).await;
        let problem = refused.is_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], pointer);
    }
    let refused = api.get(&format!("{ALL}/abc")).await;
    refused.is_problem(400, "invalid-request");
}

#[tokio::test]
async fn a_policy_stays_as_long_as_a_certificate_has_it() {
    let api = Api::new();
    add(&api, 1, "lamp").await;
    let policy = "/api/v1/policies/lamps";
    let open = r#"{"spec":{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}}"#;
    let attach = format!("{}/policies/lamps", one(1));
    let early = api.send("PUT", &attach, &[], "").await;
    let problem = early.is_problem(404, "not-found");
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
    assert_eq!(entry["after"]["certificate"], "01".repeat(32));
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
        let problem = held.is_problem(409, "conflict");
        assert!(problem["detail"].to_string().contains(&"01".repeat(32)));
    }
    let detached = api.send("DELETE", &attach, &[], "").await;
    assert_eq!(detached.json()["policies"], json!([]));
    assert_eq!(holders().await, Some(0));
    let tag = api.get(policy).await.header("etag").to_owned();
    let other = api.send("DELETE", policy, &[("if-match", "\"1\"")], "");
    other.await.is_problem(412, "precondition-failed");
    let gone = api.send("DELETE", policy, &[("if-match", &tag)], "").await;
    assert_eq!(gone.status, 204, "{gone:?}");
}
