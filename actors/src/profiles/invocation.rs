//! Commands of profiles that nodes send themselves: for a caller that wants to know what was published, and to restore desired
//! state. Both are ordinary executions.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_core::{
    ids::{ClientId, DeviceId, Name},
    json::{Json, Members},
    profiles::{Profile, Published, RESTORE},
    rollouts::execution::{
        COMMAND_RETENTION, Code, Command, Delivery, Execution, Invocation, Rejection, Request,
        Source,
    },
};

use super::apply::{Job, Speaker};
use crate::{model::Refused, rollouts::client::Executions, router::FleetRouter};

/// How long such a command may wait to be published, and its caller for that.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long restored state waits for a device that says that it is there before it subscribes.
const SUBSCRIBED_WITHIN: Duration = Duration::from_secs(10);

fn invoke(id: Name, command: Name, parameters: &Members, by: &str) -> Request {
    invoke_within(PUBLISHED_WITHIN, id, command, parameters, by)
}

fn invoke_within(
    expires: Duration,
    id: Name,
    command: Name,
    parameters: &Members,
    by: &str,
) -> Request {
    let invocation = Invocation {
        command: Command {
            name: command,
            payload: Json::Object(parameters.clone()).to_text().into(),
            content_type: "application/json".to_owned(),
            is_serial: false,
        },
        delivery: Delivery::UntilAnswered,
        expires,
        timeout: None,
        by: by.to_owned(),
        annotations: String::new(),
    };
    Request::Invoke(id, Box::new(invocation))
}

impl Executions {
    /// Sends a command of a device's profile. Returns when it is published, or is queued for the device's site.
    pub async fn order(
        &self,
        device: &DeviceId,
        command: &str,
        parameters: &Members,
        by: &str,
    ) -> Result<Result<(Published, Execution), Rejection>, Refused> {
        let (router, client) = (&self.0, ClientId::from(device.clone()));
        let Some(view) = router.device(device).await? else {
            return Ok(Err(
                Code::ResourceNotFound.because(format!("there is no device `{device}`"))
            ));
        };
        let profiles = router.local().profiles();
        let profile = profiles.of(&view.record.attributes);
        let profile = profile.ok_or_else(|| format!("no profile applies to the device `{device}`"));
        if let Err(why) = profile.and_then(|profile| profile.find_command(command)) {
            return Ok(Err(Code::InvalidRequest.because(why)));
        }
        let (call, now) = (router.0.new_call().id, router.0.fleet.common.clock.shared());
        let id = format!(
            "{:011x}-{:x}-{:x}",
            now.millis(),
            call.gateway.0,
            call.number
        );
        let (Ok(id), Ok(command)) = (Name::parse(&id), Name::parse(command)) else {
            return Ok(Err(
                Code::InvalidRequest.because("the command name is not valid")
            ));
        };
        let expires = view
            .record
            .remote_site()
            .map_or(PUBLISHED_WITHIN, |_| COMMAND_RETENTION);
        let mut request = invoke_within(expires, id.clone(), command, parameters, by);
        let began = Instant::now();
        loop {
            let execution = match self.request(&client, request).await? {
                Ok(mut reply) => reply.executions.pop().ok_or(Refused::Unknown)?,
                Err(rejection) => return Ok(Err(rejection)),
            };
            if let Some(published) = execution.published() {
                return Ok(Ok((published, execution)));
            }
            if !execution.status.is_open() {
                let why = execution
                    .reason
                    .unwrap_or_else(|| execution.status.to_string());
                return Ok(Err(Code::InvalidRequest.because(why)));
            }
            if began.elapsed() > PUBLISHED_WITHIN {
                return Err(Refused::Unknown);
            }
            sleep(LOOK_EVERY).await;
            request = Request::Get(Source::Command(id.clone()));
        }
    }
}

impl FleetRouter {
    /// The desired state of a device whose profile stores commands there; `None` for other devices.
    pub async fn ordered_state(&self, device: &DeviceId) -> Result<Option<Members>, Refused> {
        if self.profile_with_state(device).await?.is_none() {
            return Ok(None);
        }
        self.section(device, "desired").await.map(Some)
    }

    /// Sends the commands whose desired state differs from `before`. At a site, this delivers what the cloud ordered.
    pub async fn send_changed_orders(
        &self,
        device: &DeviceId,
        before: &Members,
    ) -> Result<(), Refused> {
        let Some(profile) = self.profile_with_state(device).await? else {
            return Ok(());
        };
        let desired = self.section(device, "desired").await?;
        let now = self.0.fleet.common.clock.shared().millis();
        let requests = profile.commands().filter_map(|(name, rule)| {
            let stored = rule.stored(&desired);
            let is_changed = !stored.is_empty() && stored != rule.stored(before);
            let id = Name::parse(&format!("{RESTORE}{now:x}_{name}"))
                .ok()
                .filter(|_| is_changed)?;
            Some(invoke(id, name.clone(), &Members::default(), "$site-link"))
        });
        let requests = requests.collect();
        send_all(&self.executions()?, &device.clone().into(), requests).await
    }

    async fn profile_with_state(&self, device: &DeviceId) -> Result<Option<Arc<Profile>>, Refused> {
        let view = self.device(device).await?;
        let profiles = self.local().profiles();
        let profile = view.and_then(|view| profiles.of(&view.record.attributes).cloned());
        Ok(profile.filter(|profile| profile.commands().any(|(_, rule)| rule.is_desired_state())))
    }

    /// Sends again what was ordered before. The ids name the connection, so that happens once in each.
    pub(super) async fn restore(&self, job: &Job) -> Result<(), Refused> {
        if job.meant.restore.is_empty() || job.speaker == Speaker::Further {
            return Ok(());
        }
        let Some(view) = self.device(&job.device).await? else {
            return Ok(());
        };
        let record = &view.record;
        let stay = match job.through() {
            Some(epoch) if epoch != record.epoch || !record.is_connected() => return Ok(()),
            _ if record.is_connected() => record.epoch.0,
            Some(_) | None => record.since.millis(),
        };
        let desired = self.section(&job.device, "desired").await?;
        let now = self.0.fleet.common.clock.shared();
        let due = job.meant.restore.iter().filter_map(|name| {
            let rule = job.profile.command(name.as_str())?;
            let is_stored = !rule.stored(&desired).is_empty();
            let all = rule
                .complete(&Members::default(), &desired)
                .ok()
                .filter(|_| is_stored)?;
            let topic = job
                .profile
                .render(rule, (&job.device, &record.attributes), &all, "", now)
                .ok()?
                .topic;
            let id = Name::parse(&format!("{RESTORE}{stay:x}_{name}")).ok()?;
            Some((
                topic,
                invoke(id, name.clone(), &Members::default(), "$umbel"),
            ))
        });
        let (topics, requests): (Vec<_>, Vec<_>) = due.unzip();
        let (client, executions) = (ClientId::from(job.device.clone()), self.executions()?);
        let (outbox, listener) = (Arc::clone(&self.0.fleet.common.outbox), client.clone());
        let is_deaf = move || {
            topics
                .iter()
                .any(|topic| outbox.is_deaf_to(&listener, topic))
        };
        if job.speaker != Speaker::Itself || !is_deaf() {
            return send_all(&executions, &client, requests).await;
        }
        // Not in the device's queue: it may subscribe only when this message is acknowledged.
        tokio::spawn(async move {
            let began = Instant::now();
            while is_deaf() && began.elapsed() < SUBSCRIBED_WITHIN {
                sleep(LOOK_EVERY * 5).await;
            }
            if let Err(error) = send_all(&executions, &client, requests).await {
                tracing::warn!(device = %client, %error, "cannot restore the desired state");
            }
        });
        Ok(())
    }
}

async fn send_all(
    executions: &Executions,
    device: &ClientId,
    requests: Vec<Request>,
) -> Result<(), Refused> {
    for request in requests {
        if let Err(rejection) = executions.request(device, request).await? {
            tracing::warn!(%device, why = rejection.message, "cannot restore the desired state");
        }
    }
    Ok(())
}
