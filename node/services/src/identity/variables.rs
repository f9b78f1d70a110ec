//! Looks up the variables that a client's policy uses. Most policies use none that need it.

use std::{net::IpAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use umbel_actors::Refused;
use umbel_core::policy::{Compiled, Variable};
use umbel_mqtt::authenticate::{AuthError, ConnectedClient, Credentials, Identity};
use umbel_pki::certificate_fields;

use super::AccessControl;

/// The network properties of a client.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub address: IpAddr,
    /// Leaf first. Empty without a client certificate.
    pub chain: &'a [CertificateDer<'static>],
}

impl Source<'_> {
    /// Binds the missing variables. `resolve_other` supplies those that the source does not have. A
    /// variable without a known value stays unresolved.
    fn bind(
        self,
        policy: Arc<Compiled>,
        resolve_other: &dyn Fn(&str, Variable<'_>) -> Option<Vec<String>>,
    ) -> Arc<Compiled> {
        let Some(mut context) = policy
            .unresolved()
            .next()
            .and_then(|_| policy.context())
            .cloned()
        else {
            return policy;
        };

        let fields = self.chain.first().map_or_default(certificate_fields);
        let resolved = policy.unresolved().filter_map(|name| {
            let variable = Variable::parse(name)?;
            let values = if let Variable::Certificate {
                field,
                skip: offset,
                take: limit,
            } = variable
            {
                let matching = fields.iter().filter(|(field_name, _)| field_name == field);
                matching
                    .skip(offset)
                    .take(limit)
                    .map(|(_, value)| value.clone())
                    .collect()
            } else if variable == Variable::SourceIp {
                vec![
                    Some(self.address)
                        .filter(|address| !address.is_unspecified())?
                        .to_canonical()
                        .to_string(),
                ]
            } else {
                resolve_other(name, variable)?
            };
            Some((Arc::clone(name), values))
        });

        context.resolved.extend(resolved);
        policy.rebind(&context)
    }
}

impl AccessControl {
    pub(super) async fn with_variables(
        &self,
        mut identity: Identity,
        credentials: Credentials<'_>,
    ) -> Result<Identity, AuthError> {
        if identity.policy.unresolved().next().is_some() {
            let source = Source {
                address: credentials.address,
                chain: credentials.certificates.unwrap_or_default(),
            };
            let resolved =
                Box::pin(self.resolve_variables(identity.policy, source, Some(credentials))).await;
            identity.policy = resolved.map_err(|_unreachable| AuthError::Busy)?;
        }
        Ok(identity)
    }

    /// Resolves the variables for a connect or an HTTPS request.
    pub(super) async fn resolve_variables(
        &self,
        policy: Arc<Compiled>,
        source: Source<'_>,
        credentials: Option<Credentials<'_>>,
    ) -> Result<Arc<Compiled>, Refused> {
        let needs_record = policy
            .unresolved()
            .any(|name| Variable::parse(name).is_some_and(Variable::is_in_record));
        let attributes = match policy.context().and_then(|context| context.thing.as_ref()) {
            Some(thing) if needs_record => {
                self.registry
                    .get()
                    .ok_or(Refused::Stopping)?
                    .attributes(thing)
                    .await?
            },
            Some(_) | None => None,
        };

        let will_topic = credentials.and_then(|credentials| credentials.will_topic);
        Ok(source.bind(policy, &|_, variable| {
            Some(if variable == Variable::ConnectAttributes {
                let persistent = credentials
                    .filter(|credentials| credentials.is_persistent)
                    .map(|_| "PersistentConnect");
                persistent
                    .into_iter()
                    .chain(will_topic.map(|_| "LastWill"))
                    .map(str::to_owned)
                    .collect()
            } else if variable == Variable::LastWillTopic {
                will_topic
                    .iter()
                    .map(|topic| format!("topic/{topic}"))
                    .collect()
            } else {
                attributes
                    .iter()
                    .filter_map(|attributes| variable.read(attributes))
                    .cloned()
                    .collect()
            })
        }))
    }
}

/// Resolves the variables for an open connection, without I/O. Returns `None` if the client must reconnect for a lookup.
pub(super) fn carry_over_variables(
    policy: Arc<Compiled>,
    client: ConnectedClient<'_>,
) -> Option<Arc<Compiled>> {
    let source = Source {
        address: client.address,
        chain: client.certificates.unwrap_or_default(),
    };
    let policy = source.bind(policy, &|name, _| {
        Some(
            client
                .policy
                .context()?
                .values(name)?
                .into_iter()
                .map(str::to_owned)
                .collect(),
        )
    });

    Some(policy).filter(|policy| {
        policy
            .unresolved()
            .all(|name| client.policy.unresolved().any(|old| old == name))
    })
}
