//! Counts and lists executions from committed state.

use std::sync::Arc;

use umbel_core::rollouts::execution::{Execution, Key, Store as _};

use super::{
    rows,
    rpc::{ExecutionPage, ExecutionScope, Listing, ShardProgress},
};
use crate::{model::Refused, rpc::pagination::trim_page, search::query::PAGE_MAX, shard::Shard};

/// Maximum rows scanned per shard and page.
const SCAN_MAX: usize = 2_048;
const PAGE_BYTES_MAX: usize = 2 << 20;

pub(super) fn progress(
    shards: &[Arc<Shard>],
    rollout_ids: &[u64],
) -> Result<Vec<ShardProgress>, Refused> {
    let mut progress = Vec::new();
    for shard in shards {
        let term = shard.term()?;
        for rollout_id in rollout_ids {
            progress.push((*rollout_id, shard.id, rows::progress(shard, *rollout_id)?));
        }
        shard.ensure_term(term)?;
    }
    Ok(progress)
}

pub(super) fn page(shards: &[Arc<Shard>], listing: &Listing) -> Result<ExecutionPage, Refused> {
    // Devices are spread evenly, so reading twice each shard's share nearly always fills a page.
    let shard_limit = 2 * listing.limit.min(PAGE_MAX) / shards.len().max(1) + 8;
    let pages = shards.iter().map(|shard| {
        let term = shard.term()?;
        let page = scan_shard(shard, listing, shard_limit)?;
        shard.ensure_term(term).map(|()| page)
    });
    Ok(merge(pages.collect::<Result<_, _>>()?, listing.limit))
}

fn scan_shard(shard: &Shard, listing: &Listing, limit: usize) -> Result<ExecutionPage, Refused> {
    let mut page = ExecutionPage::default();
    let prefix = match &listing.scope {
        ExecutionScope::Commands => rows::COMMANDS.to_owned(),
        ExecutionScope::CommandsOf(device) => rows::command_prefix(device),
        ExecutionScope::Rollout(rollout) => {
            let counts = rows::progress(shard, *rollout)?.counts;
            let mut statuses = listing.statuses.iter();
            if !listing.statuses.is_empty() && statuses.all(|status| counts.get(*status) == 0) {
                return Ok(page);
            }
            rows::rollout_prefix(*rollout)
        },
        ExecutionScope::RolloutsOf(device) => {
            let rollouts = rows::all_progress(shard)?.into_keys();
            let keys =
                rollouts.map(|rollout| rows::key(&Key::for_rollout(rollout, device.clone())));
            for key in keys.filter(|key| Some(key) > listing.after.as_ref()) {
                push_matching(shard, listing, rows::get(shard, &key)?, &mut page)?;
            }
            return Ok(page);
        },
    };

    let batch_size = limit.min(rows::ROWS_PER_READ);
    page.next.clone_from(&listing.after);
    for _ in 0..SCAN_MAX / batch_size {
        let executions = rows::scan(shard, &prefix, page.next.as_deref(), batch_size)?;
        page.next = executions
            .get(batch_size - 1)
            .map(|last| rows::key(&last.key));
        push_matching(shard, listing, executions, &mut page)?;
        if page.next.is_none() || page.executions.len() >= limit {
            break;
        }
    }
    Ok(page)
}

fn push_matching(
    shard: &Shard,
    listing: &Listing,
    executions: impl IntoIterator<Item = Execution>,
    page: &mut ExecutionPage,
) -> Result<(), Refused> {
    let rollouts = shard.common.rollouts.borrow().clone();

    for mut execution in executions {
        let command = execution
            .invocation()
            .map(|invocation| &invocation.command.name);
        if (listing.statuses.is_empty() || listing.statuses.contains(&execution.status))
            && (listing.command.is_none() || listing.command.as_ref() == command)
            && listing.device_query.as_ref().map_or(Ok(true), |query| {
                shard.matches(query, &execution.key.device)
            })?
        {
            if let Some(rollouts) = &rollouts {
                rollouts.explain_wait(&mut execution);
            }
            if execution.awaits_device()
                && let Some(record) = shard.record(&execution.key.device)?
            {
                execution.explain_wait(&record);
            }

            page.executions.push(execution);
        }
    }
    Ok(())
}

/// Merges pages. Entries beyond the smallest cursor are left for the next page.
pub(crate) fn merge(pages: Vec<ExecutionPage>, limit: usize) -> ExecutionPage {
    let cursors: Vec<_> = pages.iter().filter_map(|page| page.next.clone()).collect();
    let mut executions: Vec<_> = pages.into_iter().flat_map(|page| page.executions).collect();
    let key = |execution: &Execution| rows::key(&execution.key);
    let mut next = trim_page(
        &mut executions,
        cursors,
        limit.clamp(1, PAGE_MAX),
        key,
        Ord::cmp,
    );

    let mut page_bytes = 0;
    let overflow_index = executions.iter().position(|execution| {
        let is_full = page_bytes > PAGE_BYTES_MAX;
        page_bytes += execution.estimated_bytes();
        is_full
    });
    if let Some(count) = overflow_index {
        executions.truncate(count);
        next = executions.last().map(key);
    }
    ExecutionPage { executions, next }
}
