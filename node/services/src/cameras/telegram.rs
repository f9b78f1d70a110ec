//! Notifies Telegram chats of camera activity and connection changes.
//!
//! Only a camera's shard owner sends, since it sees all parts of an event regardless of which nodes
//! received them. Sent messages are recorded in the cluster, so a picture can be added to its
//! message even after a restart. Each message has its own task. Connection messages are sent in
//! order, so that a chat ends with a camera's current state.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use metrics::{counter, describe_counter};
use parking_lot::Mutex;
use tokio::{
    sync::{
        Semaphore, mpsc,
        oneshot::{self, error::TryRecvError},
        watch,
    },
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use umbel_actors::{
    FleetRouter,
    ports::{EventObserver, PresenceObserver},
    tasks::TaskHandle,
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::DeliveryError,
    backoff::{Backoff, Jitter},
    cameras::{self, CameraEventKind, THUMBNAIL},
    catalog::Catalog,
    device::Evidence,
    events::Event,
    ids::{DeviceId, EventId, Name},
    supervision::critical,
    time::Timestamp,
};
use umbel_notify::{Chat, Picture, Post};

use crate::{Services, alerts::Sender, events::EventService};

/// How long a message waits for its picture.
const PICTURE_TIMEOUT: Duration = Duration::from_secs(4);
/// Retry budget of a message. After that the message is stale.
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(1),
    jitter: Jitter::Half,
};
/// The period after an event's first part in which its message may be sent or get a picture.
const MESSAGE_STATE_RETENTION: Duration = Duration::from_hours(24);
/// Maximum number of messages waiting for a picture or a retry.
const PENDING_MESSAGES_MAX: usize = 4096;
/// Maximum concurrent requests per chat. Each holds its picture in memory, and alerts queue behind
/// them for the chat's rate limit.
const SEND_CONCURRENCY: usize = 3;
/// How long a message about a connection waits for the earlier ones before it is dropped.
const QUEUE_TIMEOUT: Duration = Duration::from_hours(6);
/// Telegram's size limit.
const PICTURE_BYTES_MAX: u64 = 10 << 20;
/// The stored state of a finished message. While a message may still get a picture, its ID is
/// stored instead.
const DONE: &str = "done";
const DROPPED: &str = "umbel_camera_notifications_dropped_total";

enum CameraUpdate {
    Activity(CameraEventKind, Box<Event>),
    Connection(DeviceId, bool, Timestamp),
}

/// Forwards event and presence changes from the shard owner.
struct Observer(mpsc::Sender<CameraUpdate>);

/// Identifies an activity message by channel, camera and event.
type MessageKey = (Name, DeviceId, EventId);

/// Sends camera notifications to chats.
struct Telegram {
    router: FleetRouter,
    services: Arc<Services>,
    catalog: Arc<CatalogStore>,
    sender: Arc<Sender>,
    /// Open chats by channel, each with the channel revision it was opened for.
    chats: Mutex<BTreeMap<Name, (u64, Arc<OpenChat>)>>,
}

struct OpenChat {
    chat: Chat,
    console_url: Option<String>,
    turns: Semaphore,
}

/// Sends notifications for the cameras that this node owns, until the handle is dropped.
pub fn start(services: Arc<Services>) -> TaskHandle {
    let router = services.fleet.clone();
    let (catalog, sender) = (
        Arc::clone(&services.catalog.store),
        Arc::clone(&services.alerts.sender),
    );
    describe_counter!(
        DROPPED,
        "Camera notifications dropped because delivery failed or the queue was full"
    );
    counter!(DROPPED).increment(0);
    let (tell, news) = mpsc::channel(PENDING_MESSAGES_MAX);
    let observer = Arc::new(Observer(tell));
    router
        .local()
        .observe_events(Arc::clone(&observer) as Arc<dyn EventObserver>);
    router.observe_presence(observer);
    let telegram = Telegram {
        router,
        services,
        catalog,
        sender,
        chats: Mutex::default(),
    };
    tokio::spawn(critical(
        "camera_notifications",
        run(Arc::new(telegram), news),
    ))
    .into()
}

impl Observer {
    fn enqueue(&self, news: CameraUpdate) {
        if self.0.try_send(news).is_err() {
            counter!(DROPPED).increment(1);
        }
    }
}

impl EventObserver for Observer {
    /// Reacts to every part, so that the next part recovers a message lost in a node crash.
    fn merged(&self, _before: Option<&Event>, after: &Event) {
        if let Some(occasion) = after
            .known
            .kind
            .as_deref()
            .and_then(CameraEventKind::from_activity)
            && !after.known.data.fields().contains_key(cameras::CONTINUES)
        {
            self.enqueue(CameraUpdate::Activity(occasion, Box::new(after.clone())));
        }
    }
}

impl PresenceObserver for Observer {
    fn presence_changed(&self, profile: &str, device: &DeviceId, is_online: bool, at: Timestamp) {
        if profile == cameras::PROFILE {
            self.enqueue(CameraUpdate::Connection(device.clone(), is_online, at));
        }
    }
}

/// The running message tasks, and the latest state of each event being reported.
struct PendingMessages {
    telegram: Arc<Telegram>,
    tasks: JoinSet<Option<(MessageKey, CameraEventKind, u64)>>,
    events: BTreeMap<MessageKey, watch::Sender<Event>>,
    /// Per channel, a receiver that closes when its last connection message is done.
    connections: BTreeMap<Name, oneshot::Receiver<()>>,
}

async fn run(telegram: Arc<Telegram>, mut news: mpsc::Receiver<CameraUpdate>) {
    let mut waiting = PendingMessages {
        telegram,
        tasks: JoinSet::new(),
        events: BTreeMap::new(),
        connections: BTreeMap::new(),
    };
    loop {
        tokio::select! {
            Some(news) = news.recv() => waiting.handle_update(&news),
            Some(done) = waiting.tasks.join_next() => if let Ok(Some((subject, occasion, seen))) = done {
                waiting.on_task_finished(subject, occasion, seen);
            },
            else => return,
        }
    }
}

impl PendingMessages {
    fn handle_update(&mut self, news: &CameraUpdate) {
        let occasion = match news {
            CameraUpdate::Activity(occasion, _) => *occasion,
            CameraUpdate::Connection(..) => CameraEventKind::Connection,
        };
        let channels = self.telegram.catalog.read(Catalog::channels).into_values();
        for channel in channels.filter(|channel| channel.cameras.contains(&occasion)) {
            match news {
                CameraUpdate::Activity(_, event) => {
                    self.handle_activity(channel.name, occasion, event);
                },
                CameraUpdate::Connection(..) if self.is_full() => {},
                CameraUpdate::Connection(camera, is_online, at) => {
                    let (telegram, camera) = (Arc::clone(&self.telegram), camera.clone());
                    let change = (*is_online, *at);
                    let (done, next) = oneshot::channel();
                    self.connections
                        .retain(|_, last| last.try_recv() == Err(TryRecvError::Empty));
                    let earlier = self.connections.insert(channel.name.clone(), next);
                    self.tasks.spawn(async move {
                        let queued_at = Instant::now();
                        if let Some(earlier) = earlier {
                            let _closed = earlier.await;
                        }
                        let tell = || telegram.notify_connection(&channel.name, &camera, change);
                        if queued_at.elapsed() < QUEUE_TIMEOUT {
                            retry_with_backoff(&channel.name, tell).await;
                        } else {
                            counter!(DROPPED).increment(1);
                        }
                        drop(done);
                        None
                    });
                },
            }
        }
    }

    fn is_full(&self) -> bool {
        let is_full = self.tasks.len() >= PENDING_MESSAGES_MAX;
        counter!(DROPPED).increment(is_full.into());
        is_full
    }

    fn handle_activity(&mut self, channel: Name, occasion: CameraEventKind, event: &Event) {
        let subject = (channel, event.device.clone(), event.known.id.clone());
        if let Some(latest) = self.events.get(&subject) {
            latest.send_replace(event.clone());
        } else if !self.is_full() {
            self.spawn_activity_task(subject, occasion, watch::Sender::new(event.clone()));
        }
    }

    fn spawn_activity_task(
        &mut self,
        subject: MessageKey,
        occasion: CameraEventKind,
        latest: watch::Sender<Event>,
    ) {
        let (telegram, event) = (Arc::clone(&self.telegram), latest.subscribe());
        self.events.insert(subject.clone(), latest);
        self.tasks.spawn(async move {
            let seen = event.borrow().revision;
            Box::pin(telegram.notify_activity(&subject, occasion, event)).await;
            Some((subject, occasion, seen))
        });
    }

    /// Starts another task if the event changed while the finished one was running.
    fn on_task_finished(&mut self, subject: MessageKey, occasion: CameraEventKind, seen: u64) {
        let latest = self.events.remove(&subject);
        if let Some(latest) = latest.filter(|latest| latest.borrow().revision != seen) {
            self.spawn_activity_task(subject, occasion, latest);
        }
    }
}

impl Telegram {
    async fn notify_connection(
        &self,
        channel: &Name,
        camera: &DeviceId,
        (is_online, at): (bool, Timestamp),
    ) -> Result<(), DeliveryError> {
        let Some(name) = self.camera_name(camera).await? else {
            return Ok(());
        };
        let line = self.open_chat(channel).await?;
        let post = line.post(cameras::connection_text(is_online, &name, at), camera);
        let _turn = line.turns.acquire().await;
        line.chat.send(&post, None).await.map(drop)
    }

    /// Sends or updates the message for an event. Returns `None` if there is nothing to do or
    /// retries are exhausted.
    async fn notify_activity(
        &self,
        (channel, camera, id): &MessageKey,
        occasion: CameraEventKind,
        mut event: watch::Receiver<Event>,
    ) -> Option<()> {
        let (until, at) = {
            let event = event.borrow();
            (event.received_at + MESSAGE_STATE_RETENTION, event.time())
        };
        let store = self
            .router
            .kv()
            .ok()
            .filter(|_| self.services.clock.shared() < until)?;
        let key = format!("telegram/{channel}/{camera}/{id}");
        let remember = async |before: Option<&str>, next: &str| {
            let swap = || async {
                let swapped = store.swap(&key, before.map(str::to_owned), next.to_owned(), until);
                swapped.await.map_err(transient)
            };
            retry_with_backoff(channel, swap).await
        };
        let noted = retry_with_backoff(channel, || async {
            store.get(&key).await.map_err(transient)
        })
        .await?;
        let name = retry_with_backoff(channel, || self.camera_name(camera)).await??;
        let text = cameras::activity_text(occasion, &name, at, id.as_str());
        let has_picture = |event: &Event| event.known.attachments.contains_key(THUMBNAIL);
        let noted = if let Some(noted) = noted {
            noted
        } else {
            drop(timeout(PICTURE_TIMEOUT, event.wait_for(has_picture)).await);
            let bare = retry_with_backoff(channel, || self.announce(channel, &text, &event))
                .await
                .flatten();
            let noted = bare.map_or_else(|| DONE.to_owned(), |message| message.to_string());
            remember(None, &noted).await?;
            noted
        };
        let message = noted
            .parse()
            .ok()
            .filter(|_| has_picture(&event.borrow()))?;
        retry_with_backoff(channel, || {
            self.add_picture(channel, message, &text, &event)
        })
        .await;
        remember(Some(&noted), DONE).await.map(drop)
    }

    /// Sends the message, and returns its ID if the picture is still to be added.
    async fn announce(
        &self,
        channel: &Name,
        text: &str,
        event: &watch::Receiver<Event>,
    ) -> Result<Option<i64>, DeliveryError> {
        let line = self.open_chat(channel).await?;
        let _turn = line.turns.acquire().await;
        let post = line.post(text.to_owned(), &event.borrow().device);
        // Do not delay the text for a picture whose node is unreachable.
        let Ok(picture) = self.picture(event).await else {
            return line.chat.send(&post, None).await;
        };
        match line.chat.send(&post, Some(&picture)).await {
            // Send the text alone if Telegram rejects the picture.
            Err(failure) if failure.is_permanent => line.chat.send(&post, None).await,
            sent => sent,
        }
        .map(|_| None)
    }

    async fn add_picture(
        &self,
        channel: &Name,
        message: i64,
        text: &str,
        event: &watch::Receiver<Event>,
    ) -> Result<(), DeliveryError> {
        let line = self.open_chat(channel).await?;
        let _turn = line.turns.acquire().await;
        let post = line.post(text.to_owned(), &event.borrow().device);
        let picture = self.picture(event).await?;
        line.chat.add_picture(message, &post, &picture).await
    }

    async fn picture(&self, event: &watch::Receiver<Event>) -> Result<Picture, DeliveryError> {
        let attachment = event.borrow().known.attachments.get(THUMBNAIL).cloned();
        let attachment = attachment.filter(|one| one.size <= PICTURE_BYTES_MAX);
        let attachment =
            attachment.ok_or_else(|| DeliveryError::permanent("there is no picture that fits"))?;
        let events = EventService::from_backend(&self.services).map_err(transient)?;
        Ok(Picture {
            bytes: events.read(&attachment).await.map_err(transient)?,
            content_type: attachment.content_type,
        })
    }

    /// Returns the display name of a device, if it is a camera.
    async fn camera_name(&self, camera: &DeviceId) -> Result<Option<String>, DeliveryError> {
        let device = self.services.devices.get(camera).await.map_err(transient)?;
        // A linked site sends the notifications for its own cameras.
        let device = device.filter(|one| one.record.evidence != Evidence::Site);
        let attributes = device.as_ref().map(|device| &device.record.attributes);
        let attributes = attributes.filter(|attributes| cameras::is_camera(attributes));
        Ok(attributes
            .map(|attributes| cameras::display_name(camera.as_str(), attributes).to_owned()))
    }

    /// Returns the chat for the channel's current revision.
    async fn open_chat(&self, name: &Name) -> Result<Arc<OpenChat>, DeliveryError> {
        let channel = self.sender.resolve_channel(name)?;
        if channel.is_disabled {
            return Err(DeliveryError::permanent("its channel was switched off"));
        }
        let open = self.chats.lock().get(name).cloned();
        if let Some((_, line)) = open.filter(|(revision, _)| *revision == channel.revision) {
            return Ok(line);
        }
        let line = Arc::new(OpenChat {
            chat: Chat::open(&channel).await?,
            console_url: channel.console_url,
            turns: Semaphore::new(SEND_CONCURRENCY),
        });
        let known = self.catalog.read(Catalog::channels);
        let mut chats = self.chats.lock();
        chats.retain(|name, _| known.contains_key(name));
        chats.insert(name.clone(), (channel.revision, Arc::clone(&line)));
        Ok(line)
    }
}

impl OpenChat {
    fn post(&self, text: String, camera: &DeviceId) -> Post {
        let link = |console| ("View camera", format!("{console}/cameras?camera={camera}"));
        Post {
            text,
            button: self.console_url.as_ref().map(link),
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn transient(why: impl ToString) -> DeliveryError {
    DeliveryError::transient(why.to_string())
}

/// Retries until success, a permanent failure, or `RETRY_TIMEOUT` has passed.
async fn retry_with_backoff<T, F: Future<Output = Result<T, DeliveryError>>>(
    channel: &Name,
    attempt: impl Fn() -> F,
) -> Option<T> {
    let (began, mut failures) = (Instant::now(), 0);
    loop {
        let failure = match attempt().await {
            Ok(done) => return Some(done),
            Err(failure) => failure,
        };
        let pause = BACKOFF.delay(failures, rand::random());
        let pause = failure
            .retry_after
            .map_or(pause, |asked| asked.max(BACKOFF.first));
        if failure.is_permanent || began.elapsed().saturating_add(pause) > RETRY_TIMEOUT {
            tracing::warn!(%channel, why = failure.detail, "camera notification failed; giving up");
            counter!(DROPPED).increment(1);
            return None;
        }
        failures += 1;
        sleep(pause).await;
    }
}
