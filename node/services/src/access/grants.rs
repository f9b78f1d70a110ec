//! Collects the facts that [`Rights::check`] needs to detect privilege escalation.

use umbel_actors::{
    DeviceView, Refused,
    remote::executions::{Listing, Of},
};
use umbel_core::{
    access::{Area, Escalation, Grant, Reach, Rights, Verb},
    catalog::{Kind as Resource, Name},
    certificate::{self, Certificate},
    device::{Attributes, DeviceRecord, Kind as Client, Known},
    ids::{ClientId, DeviceId},
    policy::Holder,
    shadow::{self, Reply, ShadowKind},
    time::Timestamp,
};

use crate::{
    port::Backend,
    problem::{Kind, Problem},
};

/// A caller whose grants are checked.
#[derive(Clone, Copy)]
pub(crate) struct Grantor<'a> {
    backend: &'a dyn Backend,
    rights: &'a Rights,
}

impl<'a> Grantor<'a> {
    pub(crate) const fn new(backend: &'a dyn Backend, rights: &'a Rights) -> Self {
        Self { backend, rights }
    }

    pub(crate) fn check(self, grant: Grant<'_>) -> Result<(), Escalation> {
        let mut verdict = Ok(());
        let catalog = self.backend.catalog();
        catalog.read(&mut |catalog| verdict = self.rights.check(catalog, grant));
        verdict
    }

    /// Checks a write of a device's attributes. `current` is `None` if the write creates the device.
    pub(crate) async fn record(
        self,
        id: &DeviceId,
        current: Option<&DeviceView>,
        next: &Attributes,
    ) -> Result<(), Problem> {
        let record = with_attributes(current, next);
        let after = known(id, &record, current);
        let before = current.map(|device| known(id, &device.record, current));
        self.check(Grant::Record { before, after })?;
        if current.is_some() || !self.rights.is_scoped() {
            return Ok(());
        }
        // The record would bring the shared certificate into the caller's scope.
        self.common_name(id.as_str())?;
        if Box::pin(has_leftovers(self.backend, id)).await? {
            let previous = self.backend.deleted_device(id).await?;
            let previous = previous.map(|attributes| with_attributes(None, &attributes));
            self.check(Grant::ReusedName {
                previous: previous.as_ref().map(|record| known(id, record, None)),
                device: after,
            })?;
        }
        Ok(())
    }

    /// Checks a certificate with these policies for a device that will have the attributes `next`.
    pub(crate) fn certificate(
        self,
        (id, current): (&DeviceId, Option<&DeviceView>),
        next: &Attributes,
        policies: &[Name],
    ) -> Result<(), Escalation> {
        self.common_name(id.as_str())?;
        let record = with_attributes(current, next);
        let device = known(id, &record, current);
        self.check(Grant::Certificate { device, policies })
    }

    /// Checks that an existing certificate may authenticate a device.
    pub(crate) async fn assignment(
        self,
        certificate: &Certificate,
        id: &DeviceId,
    ) -> Result<(), Problem> {
        self.common_name(&certificate.common_name)?;
        let current = self.backend.device(id).await?;
        let attributes = current.as_ref().map(|one| one.record.attributes.clone());
        let (device, policies) = ((id, current.as_ref()), &certificate.policies);
        Ok(self.certificate(device, &attributes.unwrap_or_default(), policies)?)
    }

    /// Checks that a policy may be attached to a certificate.
    pub(crate) fn attachment(
        self,
        certificate: &Certificate,
        policy: &Name,
    ) -> Result<(), Escalation> {
        let holder = if self.is_shared(&certificate.common_name) {
            Holder::Any
        } else {
            Holder::Device(certificate.device.as_ref().map(DeviceId::as_str))
        };
        self.check(Grant::Attach(policy, holder))
    }

    /// Checks the use of a common name, which many devices may share.
    pub(crate) fn common_name(self, name: &str) -> Result<(), Escalation> {
        if self.is_shared(name) {
            self.check(Grant::SharedName(name))?;
        }
        Ok(())
    }

    fn is_shared(self, name: &str) -> bool {
        let enrolment = self.backend.enrolment();
        enrolment.is_some_and(|enrolment| enrolment.is_shared_name(name))
    }

    /// Checks that the caller has a permission for a device, or for all devices if there is no such device.
    pub(crate) async fn reaches(
        self,
        id: &DeviceId,
        area: Area,
        verb: Verb,
    ) -> Result<bool, Refused> {
        Ok(match self.rights.reach(area, verb) {
            Reach::Nothing => false,
            Reach::Everything => true,
            Reach::Devices(scope) => {
                let device = self.backend.device(id).await?;
                device.is_some_and(|device| scope.matches(&device))
            },
        })
    }
}

impl From<Escalation> for Problem {
    fn from(escalation: Escalation) -> Self {
        Self::new(Kind::Forbidden).with_detail(escalation.to_string())
    }
}

fn with_attributes(current: Option<&DeviceView>, next: &Attributes) -> DeviceRecord {
    let mut record = current.map_or_else(
        || DeviceRecord::new(Client::Device, Timestamp::default()),
        |device| device.record.as_ref().clone(),
    );
    record.attributes = Attributes {
        derived: record.attributes.derived,
        ..next.clone()
    };
    record
}

fn known<'a>(id: &'a DeviceId, record: &'a DeviceRecord, view: Option<&DeviceView>) -> Known<'a> {
    Known {
        id: id.as_str(),
        record,
        flapping: view.is_some_and(|device| device.flapping),
    }
}

/// Whether a new device with this ID would get data, or the session, of something that has no device record.
async fn has_leftovers(backend: &dyn Backend, id: &DeviceId) -> Result<bool, Problem> {
    let client = ClientId::from(id.clone());
    let mut is_target = false;
    backend.catalog().read(&mut |catalog| {
        let quoted = format!("\"{id}\"");
        let rollouts = catalog.list(Resource::Rollout, None);
        let mentions = rollouts.filter(|(_, one)| one.spec.contains(&quoted));
        is_target = mentions
            .filter_map(|(name, one)| catalog.rollout_of(name, one))
            .any(|rollout| rollout.definition.targets.devices.contains(&client));
    });
    let certificates = certificate::Filter {
        device: Some(id.clone()),
        ..certificate::Filter::default()
    };
    let certificates = backend.certificates().list(certificates, None, 1).await?;
    Ok(is_target
        || !certificates.certificates.is_empty()
        || has_shadows(backend, id).await?
        || has_executions(backend, &client).await?
        || backend.client(&client).await?.is_some()
        || !backend.latest(id).await?.is_empty()
        || has_retained(backend, id).await?)
}

async fn has_shadows(backend: &dyn Backend, id: &DeviceId) -> Result<bool, Refused> {
    let classic = shadow::Request {
        shadow: ShadowKind::Classic,
        verb: shadow::Verb::Get,
        payload: bytes::Bytes::new(),
        origin: shadow::Origin::Http,
    };
    Ok(
        matches!(backend.shadow(id, classic).await?, Reply::Accepted(_))
            || !backend.list_named(id, None, 1).await?.names.is_empty(),
    )
}

async fn has_executions(backend: &dyn Backend, client: &ClientId) -> Result<bool, Refused> {
    // A cluster that still runs 0.1 has none.
    let Ok(executions) = backend.executions() else {
        return Ok(false);
    };
    for of in [
        Of::CommandsOf(client.clone()),
        Of::RolloutsOf(client.clone()),
    ] {
        let listing = Listing {
            of,
            statuses: Vec::new(),
            command: None,
            among: None,
            after: None,
            limit: 1,
        };
        if !executions.list(listing).await?.executions.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn has_retained(backend: &dyn Backend, id: &DeviceId) -> Result<bool, Problem> {
    let unavailable =
        |why: &dyn std::fmt::Display| Problem::new(Kind::NotOwner).with_detail(why.to_string());
    let (root, prefix) = (
        format!("umbel/devices/{id}"),
        format!("umbel/devices/{id}/"),
    );
    let at_root = backend.retained(&root).await;
    let below = backend.retained_list(Some(prefix.clone()), 1).await;
    let below = below.map_err(|why| unavailable(&why))?.messages;
    Ok(at_root.map_err(|why| unavailable(&why))?.is_some()
        || below
            .iter()
            .any(|message| message.topic.starts_with(&prefix)))
}
