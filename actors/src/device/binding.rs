//! Commits the binding of a device ID together with the device's record.

use umbel_core::{
    device::{
        BindRequest, Binding, BindingEvent, DeviceRecord, EditSource, Input, RecordChange, Reply,
    },
    ids::ClientId,
};
use umbel_storage::{
    codec,
    simulation::Bug,
    table::{Table, Write},
};

use super::{CommandResult, cache::DeviceCache, decide::CommandContext};
use crate::{
    certificates::owner::certificate_ids, model::Refused, records::Rows,
    sites::change_tracking::filter_device_record,
};

const FORMAT: u8 = 1;

pub(crate) fn read(rows: Rows<'_>, client: &ClientId) -> Result<Option<Binding>, Refused> {
    let value = rows.get(Table::Binding, client.as_str().as_bytes())?;
    let binding = value.map(|value| codec::decode(FORMAT, &value));
    binding.transpose().map_err(|error| rows.unreadable(&error))
}

pub(crate) fn write(client: &ClientId, binding: &Binding) -> Result<Write, Refused> {
    let value = codec::encode(FORMAT, binding).map_err(|_large| Refused::TooLarge)?;
    Ok(Write::put(Table::Binding, client.as_str(), value))
}

impl CommandContext<'_> {
    /// Commits a planned change, unless the binding or the record has changed since the plan.
    pub(super) async fn bind(
        &self,
        request: BindRequest,
        cache: &mut DeviceCache,
    ) -> CommandResult {
        let client = self.slot.id();
        let stored = read(self.shard.rows(), client)?.unwrap_or_default();
        let certificates = certificate_ids(self.shard.rows(), client)?;
        let record = filter_device_record(cache.record());
        let Some(next) = request.verify(stored, record, &certificates) else {
            self.shard.ensure_term_for(client, self.term)?;
            let revision = record.map_or(0, |record| record.revision);
            return Ok(Some(Reply::PreconditionFailed { revision }));
        };
        if Bug::RecordAfterResponse.is_planted() {
            self.responder.respond(Ok(Some(Reply::Done)));
        }

        let row = write(client, &next)?;
        let input = match (request.patch, request.revision) {
            (None, _) => {
                self.persist(vec![row], true).await?;
                return Ok(Some(Reply::Done));
            },
            (Some(patch), None) => Input::Create { patch },
            (Some(patch), if_match) => Input::SetAttributes { patch, if_match },
        };
        let context = CommandContext {
            binding_row: Some(&row),
            ..*self
        };
        context.apply(input, None, cache).await
    }

    /// Returns the binding's row for the commit of a decision. A connect reads nothing here.
    pub(super) fn binding_write(
        &self,
        before: Option<&DeviceRecord>,
        change: Option<&RecordChange>,
    ) -> Result<Option<Write>, Refused> {
        let after = match change {
            _ if self.binding_row.is_some() => return Ok(self.binding_row.cloned()),
            Some(RecordChange::Put(record)) => filter_device_record(Some(record)),
            Some(RecordChange::Remove) => None,
            Some(RecordChange::Keep) | None => return Ok(None),
        };

        let source = self
            .received
            .map_or(EditSource::Local, |received| received.source);
        let event = BindingEvent::from_edit(filter_device_record(before), after, source);
        event.map_or(Ok(None), |event| self.binding_after(&event))
    }

    /// Returns the row after an event that no request has planned, if it changes.
    pub(super) fn binding_after(&self, event: &BindingEvent) -> Result<Option<Write>, Refused> {
        let client = self.slot.id();
        let common = &self.shard.common;
        let stored = read(self.shard.rows(), client)?;
        let certificates = certificate_ids(self.shard.rows(), client)?;

        // Without a row, the record shows the result of any other event.
        let needs_row = matches!(event, BindingEvent::Move(_))
            || matches!(event, BindingEvent::Release | BindingEvent::Adopt { .. })
                && !certificates.is_empty();
        let may_create = needs_row && common.nodes.is_upgraded();
        let Some(current) = stored.or_else(|| may_create.then(Binding::default)) else {
            return Ok(None);
        };

        let next = current.decide(event, &certificates, common.clock.wall());
        let changed = next.ok().filter(|next| *next != current);
        changed.map(|next| write(client, &next)).transpose()
    }
}
