//! Asks somebody else whether a device may have its identity, as AWS asks a function before provisioning.
//!
//! A template names a hook, and the configuration of the node says where it is: whoever writes templates cannot have a node ask
//! an address of their choice. What an answer means is core's to say.

use std::{collections::BTreeMap, time::Duration};

use http_body_util::Full;
use hyper::{Request, body::Bytes, header};
use metrics::{counter, describe_counter};
use rustls::RootCertStore;
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};
use umbel_core::{
    certificates::CertificateId,
    ids::Name,
    provisioning::{HOOK_ANSWER_BYTES_MAX, NotAllowed, allowed, hook_name},
};
use umbel_mqtt::broker::Asker;
use umbel_web::{Bounds, Web};

use super::error::Refusal;
use crate::identity::Claimant;

/// How often hooks were asked, by `outcome`: allowed, denied, invalid or failed.
const CALLS: &str = "umbel_provisioning_hook_calls_total";
/// Questions at a time: a thousand devices that are switched on together must not fell a small server.
const AT_ONCE: usize = 32;
/// How long a hook may take (AWS: the same), its turn included. The device waits.
const PATIENCE: Duration = Duration::from_secs(5);
const BOUNDS: Bounds = Bounds {
    bytes: HOOK_ANSWER_BYTES_MAX,
    time: PATIENCE,
};
/// Nothing here has an account or a region, and whoever reads such a name splits it.
const TEMPLATE: &str = "arn:aws:iot:local:000000000000:provisioningtemplate";

/// See `[provisioning]`.
#[derive(Clone, Debug, Default)]
pub struct HookSettings {
    pub hooks: BTreeMap<Name, String>,
    pub roots: Option<RootCertStore>,
}

pub(super) fn describe() {
    describe_counter!(
        CALLS,
        "Calls to pre-provisioning hooks, by outcome (allowed, denied, invalid, failed)"
    );
    for outcome in ["allowed", "denied", "invalid", "failed"] {
        counter!(CALLS, "outcome" => outcome).increment(0);
    }
}

/// The hooks that the configuration names.
pub struct Hooks {
    places: BTreeMap<Name, String>,
    /// Only if there is somebody to ask.
    web: Option<Web>,
    turns: Semaphore,
}

/// A device that wants its identity.
pub(super) struct Candidate<'a> {
    pub(super) asker: &'a Asker,
    pub(super) template: &'a Name,
    /// What it has already, and what is worth nothing yet.
    pub(super) certificate: CertificateId,
    pub(super) pem: &'a str,
}

impl Hooks {
    pub fn new(settings: &HookSettings) -> Self {
        let is_wanted = !settings.hooks.is_empty();
        Self {
            places: settings.hooks.clone(),
            web: is_wanted.then(|| Web::new(settings.roots.clone())),
            turns: Semaphore::new(AT_ONCE),
        }
    }

    /// Whether there is one of this name.
    pub fn has(&self, hook: &str) -> bool {
        self.place(hook).is_some()
    }

    fn place(&self, hook: &str) -> Option<&String> {
        self.places.get(&Name::parse(hook_name(hook)).ok()?)
    }

    /// What a device said of itself, as the hook has it. Anything but a clear yes refuses the device.
    pub(super) async fn ask(
        &self,
        hook: &str,
        candidate: &Candidate<'_>,
        parameters: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Refusal> {
        let name = hook_name(hook);
        let answer = timeout(PATIENCE, self.answer(hook, candidate, &parameters)).await;
        let answer = answer.unwrap_or_else(|_elapsed| {
            let seconds = PATIENCE.as_secs();
            Err(format!("no answer within {seconds} seconds"))
        });
        let (outcome, refusal) = match answer {
            Ok(answer) => match allowed(&answer, parameters) {
                Ok(parameters) => {
                    counter!(CALLS, "outcome" => "allowed").increment(1);
                    return Ok(parameters);
                },
                Err(NotAllowed::Denied) => {
                    let why = format!(
                        "the hook `{name}` does not allow the device: ask the hook's operator for the reason"
                    );
                    ("denied", Refusal::new(403, "AccessDenied", why))
                },
                Err(why @ NotAllowed::Odd(_)) => {
                    let why = format!(
                        "the hook `{name}` must answer {{\"allowProvisioning\": true}} or false: {why}"
                    );
                    ("invalid", Refusal::new(500, "InvalidResult", why))
                },
            },
            Err(why) => {
                let why = format!("the hook `{name}` cannot be called: {why}");
                ("failed", Refusal::new(500, "InvocationError", why))
            },
        };
        counter!(CALLS, "outcome" => outcome).increment(1);
        Err(refusal)
    }

    async fn answer(
        &self,
        hook: &str,
        candidate: &Candidate<'_>,
        parameters: &BTreeMap<String, String>,
    ) -> Result<Bytes, String> {
        let (Some(place), Some(web)) = (self.place(hook), &self.web) else {
            let why = "name it in `[provisioning] hooks` of this node's configuration";
            return Err(why.to_owned());
        };
        let _turn = self.turns.acquire().await;
        let request = Request::post(place.as_str())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            // One that waits for the next device may end at the moment that one is asked about.
            .header(header::CONNECTION, "close")
            .body(Full::from(candidate.question(parameters)));
        let request = request.map_err(|error| error.to_string())?;
        let (status, body) = web.ask(request, BOUNDS).await?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(format!("it answers {status}"))
        }
    }
}

impl Candidate<'_> {
    /// What AWS tells its functions.
    fn question(&self, parameters: &BTreeMap<String, String>) -> String {
        let question = json!({
            "claimCertificateId": self.asker.principal.as_ref(),
            "certificateId": self.certificate.to_string(),
            "certificatePem": self.pem,
            "templateArn": format!("{TEMPLATE}/{}", self.template),
            "clientId": Claimant::of(&self.asker.client).client,
            "parameters": parameters,
        });
        question.to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::{net::Ipv4Addr, sync::Arc};

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use umbel_core::{device::Kind, ids::ClientId};
    use umbel_mqtt::peer::ListenerId;

    use super::*;

    fn hooks(url: &str) -> Hooks {
        Hooks::new(&HookSettings {
            hooks: BTreeMap::from([(Name::parse("erp").unwrap(), url.to_owned())]),
            roots: None,
        })
    }

    /// What comes of a hook that answers so.
    async fn asked(answer: &'static str) -> Result<BTreeMap<String, String>, &'static str> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let place = format!("http://{}/", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut question = Vec::new();
            while !question.ends_with(b"}") {
                assert!(stream.read_buf(&mut question).await.unwrap() > 0);
            }
            let answer = format!("HTTP/1.1 {answer}");
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(question).unwrap()
        });
        let told = judged(&hooks(&place), "erp").await;
        let question = server.await.unwrap();
        assert!(question.contains(r#""clientId":"box""#), "{question}");
        told
    }

    async fn judged(hooks: &Hooks, hook: &str) -> Result<BTreeMap<String, String>, &'static str> {
        let asker = Asker {
            client: ClientId::parse("claim/box").unwrap(),
            kind: Kind::App,
            listener: ListenerId::new("mqtts"),
            principal: Arc::from("abc"),
            address: Ipv4Addr::LOCALHOST.into(),
        };
        let template = Name::parse("lamps").unwrap();
        let candidate = Candidate {
            asker: &asker,
            template: &template,
            certificate: CertificateId::new([7; 32]),
            pem: "",
        };
        let told = hooks.ask(hook, &candidate, BTreeMap::new()).await;
        told.map_err(|refusal| refusal.code)
    }

    #[tokio::test]
    async fn anything_but_a_clear_yes_refuses_by_its_own_code() {
        for (answer, code) in [
            ("200 OK\r\nContent-Length: 2\r\n\r\n[]", "InvalidResult"),
            (
                "200 OK\r\nContent-Length: 27\r\n\r\n{\"allowProvisioning\":false}",
                "AccessDenied",
            ),
            ("204 No Content\r\n\r\n", "InvalidResult"),
            (
                "302 Found\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n",
                "InvocationError",
            ),
            (
                "500 Internal Server Error\r\nContent-Length: 26\r\n\r\n{\"allowProvisioning\":true}",
                "InvocationError",
            ),
        ] {
            assert_eq!(asked(answer).await, Err(code), "{answer}");
        }
        let yes = "200 OK\r\nContent-Length: 26\r\n\r\n{\"allowProvisioning\":true}";
        assert_eq!(asked(yes).await, Ok(BTreeMap::new()));
    }

    #[tokio::test]
    async fn a_hook_that_the_configuration_does_not_name_refuses() {
        let hooks = hooks("http://127.0.0.1:1/");
        let arn = "arn:aws:lambda:eu-central-1:000000000000:function:";
        assert!(hooks.has(&format!("{arn}erp")) && !hooks.has("crm"));
        assert_eq!(judged(&hooks, "crm").await, Err("InvocationError"));
    }
}
