//! Profile commands that a node issues itself, either for a caller that needs the published message
//! or to restore desired state. Both are ordinary executions.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_core::{
    ids::{ClientId, DeviceId, Name},
    json::{Json, JsonObject},
    profiles::{Profile, Published, RESTORE_ID_PREFIX},
    rollouts::execution::{
        COMMAND_RETENTION, Code, Command, Delivery, Execution, Invocation, Rejection, Request,
        Source,
    },
};

use super::apply::{Job, MessageSource};
use crate::{model::Refused, rollouts::client::Executions, router::FleetRouter};

/// Maximum time that a command, and its caller, wait for the publish.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time that a state restore waits for a device that announces itself before it subscribes.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

fn invoke(id: Name, command: Name, parameters: &JsonObject, author: &str) -> Request {
    invoke_with_expiry(PUBLISH_TIMEOUT, id, command, parameters, author)
}

fn invoke_with_expiry(
    expires_after: Duration,
    id: Name,
    command: Name,
    parameters: &JsonObject,
    author: &str,
) -> Request {
    let invocation = Invocation {
        command: Command {
            name: command,
            payload: Json::Object(parameters.clone()).to_text().into(),
            content_type: "application/json".to_owned(),
            is_serial: false,
        },
        delivery: Delivery::UntilAnswered,
        start_timeout: expires_after,
        timeout: None,
        sender: author.to_owned(),
        annotations: String::new(),
    };
    Request::Invoke(id, Box::new(invocation))
}

impl Executions {
    /// Sends a command of a device's profile. Returns when it is published, or is queued for the device's site.
    pub async fn send_profile_command(
        &self,
        device: &DeviceId,
        command: &str,
        parameters: &JsonObject,
        author: &str,
    ) -> Result<Result<(Published, Execution), Rejection>, Refused> {
        let router = &self.0;
        let client = ClientId::from(device.clone());
        let Some(view) = router.device(device).await? else {
            return Ok(Err(
                Code::ResourceNotFound.with_message(format!("there is no device `{device}`"))
            ));
        };

        let profiles = router.local().profiles();
        let profile = profiles.for_device(&view.record.attributes);
        let profile = profile.ok_or_else(|| format!("no profile applies to the device `{device}`"));
        if let Err(reason) = profile.and_then(|profile| profile.find_command(command)) {
            return Ok(Err(Code::InvalidRequest.with_message(reason)));
        }

        let request_id = router.0.new_call().id;
        let now = router.0.fleet.common.clock.shared();
        let id = format!(
            "{:011x}-{:x}-{:x}",
            now.millis(),
            request_id.gateway.0,
            request_id.number
        );
        let (Ok(id), Ok(command)) = (Name::parse(&id), Name::parse(command)) else {
            return Ok(Err(
                Code::InvalidRequest.with_message("the command name is not valid")
            ));
        };

        let expires_after = view
            .record
            .remote_site()
            .map_or(PUBLISH_TIMEOUT, |_| COMMAND_RETENTION);
        let mut request =
            invoke_with_expiry(expires_after, id.clone(), command, parameters, author);

        let started_at = Instant::now();
        loop {
            let execution = match self.request(&client, request).await? {
                Ok(mut reply) => reply.executions.pop().ok_or(Refused::Unknown)?,
                Err(rejection) => return Ok(Err(rejection)),
            };

            if let Some(published) = execution.published() {
                return Ok(Ok((published, execution)));
            }
            if !execution.status.is_open() {
                let reason = execution
                    .reason
                    .unwrap_or_else(|| execution.status.to_string());
                return Ok(Err(Code::InvalidRequest.with_message(reason)));
            }

            if started_at.elapsed() > PUBLISH_TIMEOUT {
                return Err(Refused::Unknown);
            }
            sleep(POLL_INTERVAL).await;
            request = Request::Get(Source::Command(id.clone()));
        }
    }
}

impl FleetRouter {
    /// The desired state of a device whose profile stores commands there; `None` for other devices.
    pub async fn desired_command_state(
        &self,
        device: &DeviceId,
    ) -> Result<Option<JsonObject>, Refused> {
        if self.profile_with_state(device).await?.is_none() {
            return Ok(None);
        }
        self.read_shadow_section(device, "desired").await.map(Some)
    }

    /// Sends the commands whose desired state differs from `before`. At a site, this delivers
    /// commands issued in the cloud.
    pub async fn send_changed_commands(
        &self,
        device: &DeviceId,
        before: &JsonObject,
    ) -> Result<(), Refused> {
        let Some(profile) = self.profile_with_state(device).await? else {
            return Ok(());
        };

        let desired = self.read_shadow_section(device, "desired").await?;
        let now = self.0.fleet.common.clock.shared().millis();
        let requests = profile.commands().filter_map(|(name, rule)| {
            let stored = rule.stored_values(&desired);
            let is_changed = !stored.is_empty() && stored != rule.stored_values(before);
            let id = Name::parse(&format!("{RESTORE_ID_PREFIX}{now:x}_{name}"))
                .ok()
                .filter(|_| is_changed)?;
            Some(invoke(
                id,
                name.clone(),
                &JsonObject::default(),
                "$site-link",
            ))
        });

        let requests = requests.collect();
        send_all(&self.executions()?, &device.clone().into(), requests).await
    }

    async fn profile_with_state(&self, device: &DeviceId) -> Result<Option<Arc<Profile>>, Refused> {
        let view = self.device(device).await?;
        let profiles = self.local().profiles();
        let profile = view.and_then(|view| profiles.for_device(&view.record.attributes).cloned());
        Ok(profile.filter(|profile| profile.commands().any(|(_, rule)| rule.is_desired_state())))
    }

    /// Resends the commands stored in the desired state. Their IDs identify the connection, so this
    /// happens once per connection.
    pub(super) async fn restore(&self, job: &Job) -> Result<(), Refused> {
        if job.interpretation.restore.is_empty() || job.source == MessageSource::SecondaryClient {
            return Ok(());
        }
        let Some(view) = self.device(&job.device).await? else {
            return Ok(());
        };

        let record = &view.record;
        let online_period = match job.connection_epoch() {
            Some(epoch) if epoch != record.epoch || !record.is_connected() => return Ok(()),
            _ if record.is_connected() => record.epoch.0,
            Some(_) | None => record.since.millis(),
        };

        let desired = self.read_shadow_section(&job.device, "desired").await?;
        let now = self.0.fleet.common.clock.shared();
        let commands = job.interpretation.restore.iter().filter_map(|name| {
            let rule = job.profile.command(name.as_str())?;
            let is_stored = !rule.stored_values(&desired).is_empty();
            let parameters = rule
                .complete(&JsonObject::default(), &desired)
                .ok()
                .filter(|_| is_stored)?;

            let topic = job
                .profile
                .render(rule, &job.device, &record.attributes, &parameters, "", now)
                .ok()?
                .topic;
            let id = Name::parse(&format!("{RESTORE_ID_PREFIX}{online_period:x}_{name}")).ok()?;
            Some((
                topic,
                invoke(id, name.clone(), &JsonObject::default(), "$umbel"),
            ))
        });
        let (topics, requests): (Vec<_>, Vec<_>) = commands.unzip();

        let client = ClientId::from(job.device.clone());
        let executions = self.executions()?;
        let outbox = Arc::clone(&self.0.fleet.common.outbox);
        let subscriber = client.clone();
        let is_unsubscribed = move || {
            topics
                .iter()
                .any(|topic| outbox.would_miss_topic(&subscriber, topic))
        };
        if job.source != MessageSource::Device || !is_unsubscribed() {
            return send_all(&executions, &client, requests).await;
        }

        // Wait outside the device's queue: the device may not subscribe until this message is
        // acknowledged.
        tokio::spawn(async move {
            let started_at = Instant::now();
            while is_unsubscribed() && started_at.elapsed() < SUBSCRIBE_TIMEOUT {
                sleep(POLL_INTERVAL * 5).await;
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
