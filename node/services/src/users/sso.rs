//! Single sign-on: people whom an identity provider lets in are users like all others: listed, kept out, and with tokens if somebody makes them
//! some. Each login writes down what the provider says of them now.

use umbel_core::{
    access::Rights,
    catalog::{Kind, Rejected, Verb},
    ids::Name,
    json::{Json, Members, write_value},
};

use super::{
    UserService,
    gatekeeper::{Callback, Denied, NewSession},
    oidc::{Oidc, Person},
    sessions::change,
};
use crate::catalog::Refused;

impl UserService {
    pub(super) fn provider(&self) -> Result<&Oidc, Denied> {
        self.oidc.as_ref().ok_or(Denied::NoProvider)
    }

    /// Begins a session for somebody who comes back from the provider.
    pub(super) async fn sign_on(&self, callback: Callback) -> Result<NewSession, Denied> {
        let person = self.provider()?.person(&callback).await?;
        let user = self.adopt(person).await?;
        self.open(user, callback.address, callback.agent.as_deref())
            .await
    }

    /// The user who this person is, with the roles of today.
    async fn adopt(&self, mut person: Person) -> Result<Name, Denied> {
        let is_there = |role: &Name| {
            let mut is_there = Rights::built_in(role.as_str()).is_some();
            self.records.read(&mut |catalog| {
                is_there |= catalog.get(Kind::Role, role).is_some();
            });
            is_there
        };
        let missing: Vec<_> = person
            .roles
            .extract_if(.., |role| !is_there(role))
            .collect();
        for role in &missing {
            tracing::warn!(%role, "[oidc] assigns a role that does not exist: create the role or fix the configuration");
        }
        let refused = |who: &Name, why: &'static str| {
            let (who, why) = (who.to_string(), why.into());
            Err(Denied::Unwelcome { who, why })
        };
        if person.roles.is_empty() {
            return refused(
                &person.name,
                "the roles of your groups do not exist yet: an administrator must create them",
            );
        }
        let known = self.directory.known();
        let identity = (person.issuer.clone(), person.subject.clone());
        let (name, verb) = match known.identities.get(&identity) {
            Some((name, true)) => {
                return refused(name, "an administrator has disabled your account");
            },
            // Somebody who has another name by now stays the same user.
            Some((name, false)) => (name.clone(), Verb::Merge(person.spec())),
            None => (person.name.clone(), Verb::Create(person.spec())),
        };
        let by = format!("oidc:{name}");
        match self.change(change(Kind::User, &name, verb, &by)).await {
            Ok(_) => Ok(name),
            Err(Refused::Rejected(Rejected::Exists(..))) => refused(
                &name,
                "another user has this name; an administrator can rename or delete that one",
            ),
            Err(refused) => Err(refused.into()),
        }
    }
}

impl Person {
    fn spec(&self) -> String {
        let text = |text: &str| Json::Text(text.into());
        let mut members = Members::default();
        members.insert("issuer", text(&self.issuer));
        members.insert("subject", text(&self.subject));
        let roles = self.roles.iter().map(|role| text(role.as_str()));
        members.insert("roles", Json::Array(roles.collect()));
        for (name, value) in [("full_name", &self.full_name), ("email", &self.email)] {
            if let Some(value) = value {
                members.insert(name, text(value));
            }
        }
        let mut spec = String::new();
        write_value(&mut spec, &Json::Object(members));
        spec
    }
}
