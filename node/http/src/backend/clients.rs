//! MQTT clients of all nodes, with their device records.

use futures_util::{FutureExt as _, StreamExt as _, stream};
use umbel_actors::{DeviceView, Refused};
use umbel_core::ids::ClientId;

use super::{Api, elsewhere};
use crate::{
    api::clients::model::Client,
    port::{BoxFuture, ClientPage},
};

/// Records of a page of clients that are asked for at once; some are on other nodes.
const RECORDS_AT_ONCE: usize = 32;

impl Api {
    pub(super) async fn client_now(&self, id: &ClientId) -> Result<Option<Client>, Refused> {
        let record = self.router.client(id).await?;
        let elsewhere = self.instruments.elsewhere.client(id.clone()).await;
        let session = elsewhere::merged(self.broker.client(id).into_iter().chain(elsewhere));
        Ok(Client::new(id, session.as_ref(), record.as_ref()))
    }

    /// A client's record, if it can be read now.
    fn record(&self, id: &ClientId) -> BoxFuture<'static, Option<DeviceView>> {
        let (router, id) = (self.router.clone(), id.clone());
        async move { router.client(&id).await.unwrap_or_default() }.boxed()
    }

    /// A page of the clients of all nodes: the first `limit` of what each has, in one order.
    pub(super) async fn clients_now(&self, after: Option<ClientId>, limit: usize) -> ClientPage {
        let mut views = self.broker.clients(after.as_ref(), limit);
        views.extend(self.instruments.elsewhere.clients(after, limit).await);
        views.sort_by(|one, other| one.client.cmp(&other.client));
        let mut sessions: Vec<_> = views
            .chunk_by(|one, other| one.client == other.client)
            .filter_map(|same| elsewhere::merged(same.iter().cloned()))
            .collect();
        let has_more = match sessions.get(limit.saturating_sub(1)) {
            Some(last) => sessions.len() > limit || self.has_client_after(&last.client).await,
            None => false,
        };
        sessions.truncate(limit);
        let next = sessions
            .last()
            .filter(|_| has_more)
            .map(|last| last.client.clone());
        let missing = self.router.out_of_reach();
        let mut clients = Vec::with_capacity(sessions.len());
        let asked: Vec<_> = sessions
            .iter()
            .map(|session| self.record(&session.client))
            .collect();
        let mut records = stream::iter(asked).buffered(RECORDS_AT_ONCE);
        for session in &sessions {
            // A page is worth more than one record that cannot be read: a connection is shown without it.
            let record = records.next().await.flatten();
            if record.is_none() && session.connection.is_none() && !missing.is_empty() {
                continue;
            }
            clients.extend(Client::new(&session.client, Some(session), record.as_ref()));
        }
        ClientPage {
            clients,
            next,
            missing,
        }
    }

    /// Whether there is another page behind one that is full.
    async fn has_client_after(&self, last: &ClientId) -> bool {
        let elsewhere = &self.instruments.elsewhere;
        !self.broker.clients(Some(last), 1).is_empty()
            || !elsewhere.clients(Some(last.clone()), 1).await.is_empty()
    }
}
