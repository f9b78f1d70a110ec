//! Tells chats of Telegram what cameras see, and when they come and go.
//!
//! The owner of a camera hears all parts of its events, whichever nodes took them, so it alone speaks. What a chat was told of an
//! event is noted in the cluster: a picture finds its message after a restart, too. Each message has a task of its own.
//! Messages about connections are sent in order, so that a chat ends with a camera's current state.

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
    alerts::Failure,
    backoff::{Backoff, Jitter},
    cameras::{self, Occasion, THUMBNAIL},
    catalog::Catalog,
    device::Evidence,
    events::Event,
    ids::{DeviceId, EventId, Name},
    time::Timestamp,
};
use umbel_notify::{Chat, Picture, Post};

use crate::{Services, alerts::Sender, events::EventService};

/// How long a message waits for its picture.
const PICTURE_WITHIN: Duration = Duration::from_secs(4);
/// How long a message is tried. After that it is no news.
const TRIED_FOR: Duration = Duration::from_mins(10);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(1),
    jitter: Jitter::Half,
};
/// How long after its first part an event is told of, or its message gets a picture.
const REMEMBERED: Duration = Duration::from_hours(24);
/// Messages that wait for their picture or for another try.
const WAITING_MAX: usize = 4096;
/// Requests at once to one chat. Each holds its picture in memory, and an alert waits behind them for the chat's rate limit.
const SENDING_MAX: usize = 3;
/// How long a message about a connection waits for the earlier ones before it is dropped.
const QUEUED_FOR: Duration = Duration::from_hours(6);
/// Telegram takes no larger one.
const PICTURE_BYTES_MAX: u64 = 10 << 20;
/// What is noted of a message that gets no picture any more. Of one that still may, its number is.
const DONE: &str = "done";
const DROPPED: &str = "umbel_camera_notifications_dropped_total";

enum News {
    Activity(Occasion, Box<Event>),
    Connection(DeviceId, bool, Timestamp),
}

/// The ear at the owner.
struct Observer(mpsc::Sender<News>);

/// A message about an event: to whom, of which camera, and which.
type Subject = (Name, DeviceId, EventId);

/// Who writes to chats.
struct Telegram {
    router: FleetRouter,
    services: Arc<Services>,
    catalog: Arc<CatalogStore>,
    sender: Arc<Sender>,
    /// By channel, with the revision that each was opened for.
    chats: Mutex<BTreeMap<Name, (u64, Arc<Line>)>>,
}

/// An open chat.
struct Line {
    chat: Chat,
    console_url: Option<String>,
    turns: Semaphore,
}

/// Speaks for the cameras that this node owns, as long as the handle is there.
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
    let (tell, news) = mpsc::channel(WAITING_MAX);
    let observer = Arc::new(Observer(tell));
    router
        .local()
        .observe_events(Arc::clone(&observer) as Arc<dyn EventObserver>);
    router.observe_presence(observer);
    let telegram = Telegram {
        router: router.clone(),
        services,
        catalog,
        sender,
        chats: Mutex::default(),
    };
    tokio::spawn(run(Arc::new(telegram), news)).into()
}

impl Observer {
    fn tell(&self, news: News) {
        if self.0.try_send(news).is_err() {
            counter!(DROPPED).increment(1);
        }
    }
}

impl EventObserver for Observer {
    /// Every part counts: the next one brings the message that a node took with it when it died.
    fn merged(&self, _before: Option<&Event>, after: &Event) {
        if let Some(occasion) = after.known.kind.as_deref().and_then(Occasion::of_activity)
            && !after.known.data.members().contains_key(cameras::CONTINUES)
        {
            self.tell(News::Activity(occasion, Box::new(after.clone())));
        }
    }
}

impl PresenceObserver for Observer {
    fn presence_changed(&self, profile: &str, device: &DeviceId, is_online: bool, at: Timestamp) {
        if profile == cameras::PROFILE {
            self.tell(News::Connection(device.clone(), is_online, at));
        }
    }
}

/// The tasks of messages, and for those about events what they have still to look at.
struct Waiting {
    telegram: Arc<Telegram>,
    tasks: JoinSet<Option<(Subject, Occasion, u64)>>,
    events: BTreeMap<Subject, watch::Sender<Event>>,
    /// By channel: closes when its last message about a connection is done.
    connections: BTreeMap<Name, oneshot::Receiver<()>>,
}

async fn run(telegram: Arc<Telegram>, mut news: mpsc::Receiver<News>) {
    let mut waiting = Waiting {
        telegram,
        tasks: JoinSet::new(),
        events: BTreeMap::new(),
        connections: BTreeMap::new(),
    };
    loop {
        tokio::select! {
            Some(news) = news.recv() => waiting.take(&news),
            Some(done) = waiting.tasks.join_next() => if let Ok(Some((subject, occasion, seen))) = done {
                waiting.ended(subject, occasion, seen);
            },
            else => return,
        }
    }
}

impl Waiting {
    fn take(&mut self, news: &News) {
        let occasion = match news {
            News::Activity(occasion, _) => *occasion,
            News::Connection(..) => Occasion::Connection,
        };
        let channels = self.telegram.catalog.read(Catalog::channels).into_values();
        for channel in channels.filter(|channel| channel.cameras.contains(&occasion)) {
            match news {
                News::Activity(_, event) => self.activity(channel.name, occasion, event),
                News::Connection(..) if self.is_full() => {},
                News::Connection(camera, is_online, at) => {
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
                        let tell = || telegram.tell_connection(&channel.name, &camera, change);
                        if queued_at.elapsed() < QUEUED_FOR {
                            persist(&channel.name, tell).await;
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
        let is_full = self.tasks.len() >= WAITING_MAX;
        counter!(DROPPED).increment(is_full.into());
        is_full
    }

    fn activity(&mut self, channel: Name, occasion: Occasion, event: &Event) {
        let subject = (channel, event.device.clone(), event.known.id.clone());
        if let Some(latest) = self.events.get(&subject) {
            latest.send_replace(event.clone());
        } else if !self.is_full() {
            self.follow(subject, occasion, watch::Sender::new(event.clone()));
        }
    }

    fn follow(&mut self, subject: Subject, occasion: Occasion, latest: watch::Sender<Event>) {
        let (telegram, event) = (Arc::clone(&self.telegram), latest.subscribe());
        self.events.insert(subject.clone(), latest);
        self.tasks.spawn(async move {
            let seen = event.borrow().revision;
            Box::pin(telegram.tell_activity(&subject, occasion, event)).await;
            Some((subject, occasion, seen))
        });
    }

    /// What came while a task worked gets another.
    fn ended(&mut self, subject: Subject, occasion: Occasion, seen: u64) {
        let latest = self.events.remove(&subject);
        if let Some(latest) = latest.filter(|latest| latest.borrow().revision != seen) {
            self.follow(subject, occasion, latest);
        }
    }
}

impl Telegram {
    async fn tell_connection(
        &self,
        channel: &Name,
        camera: &DeviceId,
        (is_online, at): (bool, Timestamp),
    ) -> Result<(), Failure> {
        let Some(name) = self.name(camera).await? else {
            return Ok(());
        };
        let line = self.line(channel).await?;
        let post = line.post(cameras::connection_text(is_online, &name, at), camera);
        let _turn = line.turns.acquire().await;
        line.chat.send(&post, None).await.map(drop)
    }

    /// Brings the message about an event to what is known of it. `None`: there is nothing to do, or it was given up.
    async fn tell_activity(
        &self,
        (channel, camera, id): &Subject,
        occasion: Occasion,
        mut event: watch::Receiver<Event>,
    ) -> Option<()> {
        let (until, at) = {
            let event = event.borrow();
            (event.received_at + REMEMBERED, event.time())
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
            persist(channel, swap).await
        };
        let noted = persist(channel, || async {
            store.get(&key).await.map_err(transient)
        })
        .await?;
        let name = persist(channel, || self.name(camera)).await??;
        let text = cameras::activity_text(occasion, &name, at, id.as_str());
        let has_picture = |event: &Event| event.known.attachments.contains_key(THUMBNAIL);
        let noted = if let Some(noted) = noted {
            noted
        } else {
            drop(timeout(PICTURE_WITHIN, event.wait_for(has_picture)).await);
            let bare = persist(channel, || self.announce(channel, &text, &event))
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
        persist(channel, || {
            self.add_picture(channel, message, &text, &event)
        })
        .await;
        remember(Some(&noted), DONE).await.map(drop)
    }

    /// Sends the message, and returns its number if its picture is still to come.
    async fn announce(
        &self,
        channel: &Name,
        text: &str,
        event: &watch::Receiver<Event>,
    ) -> Result<Option<i64>, Failure> {
        let line = self.line(channel).await?;
        let _turn = line.turns.acquire().await;
        let post = line.post(text.to_owned(), &event.borrow().device);
        // The words do not wait for a picture whose node is away.
        let Ok(picture) = self.picture(event).await else {
            return line.chat.send(&post, None).await;
        };
        match line.chat.send(&post, Some(&picture)).await {
            // Nor are they lost with one that Telegram cannot read.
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
    ) -> Result<(), Failure> {
        let line = self.line(channel).await?;
        let _turn = line.turns.acquire().await;
        let post = line.post(text.to_owned(), &event.borrow().device);
        let picture = self.picture(event).await?;
        line.chat.add_picture(message, &post, &picture).await
    }

    async fn picture(&self, event: &watch::Receiver<Event>) -> Result<Picture, Failure> {
        let attachment = event.borrow().known.attachments.get(THUMBNAIL).cloned();
        let attachment = attachment.filter(|one| one.size <= PICTURE_BYTES_MAX);
        let attachment =
            attachment.ok_or_else(|| Failure::permanent("there is no picture that fits"))?;
        let events = EventService::of(&self.services).map_err(transient)?;
        Ok(Picture {
            bytes: events.read(&attachment).await.map_err(transient)?,
            content_type: attachment.content_type,
        })
    }

    /// What people call a device, if it is a camera.
    async fn name(&self, camera: &DeviceId) -> Result<Option<String>, Failure> {
        let device = self.services.devices.get(camera).await.map_err(transient)?;
        // Its site tells of it.
        let device = device.filter(|one| one.record.evidence != Evidence::Site);
        let attributes = device.as_ref().map(|device| &device.record.attributes);
        let attributes = attributes.filter(|attributes| cameras::is_camera(attributes));
        Ok(attributes.map(|attributes| cameras::name(camera.as_str(), attributes).to_owned()))
    }

    /// The chat of a channel as it is now.
    async fn line(&self, name: &Name) -> Result<Arc<Line>, Failure> {
        let channel = self.sender.linked(name)?;
        if channel.is_disabled {
            return Err(Failure::permanent("its channel was switched off"));
        }
        let open = self.chats.lock().get(name).cloned();
        if let Some((_, line)) = open.filter(|(revision, _)| *revision == channel.revision) {
            return Ok(line);
        }
        let line = Arc::new(Line {
            chat: Chat::open(&channel).await?,
            console_url: channel.console_url,
            turns: Semaphore::new(SENDING_MAX),
        });
        let known = self.catalog.read(Catalog::channels);
        let mut chats = self.chats.lock();
        chats.retain(|name, _| known.contains_key(name));
        chats.insert(name.clone(), (channel.revision, Arc::clone(&line)));
        Ok(line)
    }
}

impl Line {
    fn post(&self, text: String, camera: &DeviceId) -> Post {
        let link = |console| ("View camera", format!("{console}/cameras?camera={camera}"));
        Post {
            text,
            button: self.console_url.as_ref().map(link),
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn transient(why: impl ToString) -> Failure {
    Failure::transient(why.to_string())
}

/// Tries until it works, cannot work, or is no news any more.
async fn persist<T, F: Future<Output = Result<T, Failure>>>(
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
        if failure.is_permanent || began.elapsed().saturating_add(pause) > TRIED_FOR {
            tracing::warn!(%channel, why = failure.detail, "camera notification failed; giving up");
            counter!(DROPPED).increment(1);
            return None;
        }
        failures += 1;
        sleep(pause).await;
    }
}
