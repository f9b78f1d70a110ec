//! `umbel ctl device delete`.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use serde_json::json;

use super::{DEVICES, args::DeleteArgs, erase, path};
use crate::{
    commands::{
        CommandOutput,
        client::{Client, Method},
        confirm::{self, confirm},
        failure::CommandError,
        list, missing_shards_note,
        show::{Style, text},
        stderr_output, stdout_output,
    },
    progress::Progress,
};

const DEVICES_MAX: usize = 100_000;
const CONCURRENCY: usize = 16;
/// Retries of one deletion that the API's rate limit rejects.
const RETRIES_MAX: u32 = 60;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(
    client: &Client,
    args: &DeleteArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if let [id] = args.ids.as_slice() {
        delete(client, id, args, 0).await?;
        let note = Box::pin(fetch_erasure_note(client, args, id)).await;
        return Ok(stderr_output(format!("{id} is deleted\n{note}")));
    }

    let ids = Vec::from_iter(select(client, args).await?);
    let devices_text = confirm::devices(Some(ids.len() as u64));
    let render_summary = |verb: &str| {
        stdout_output(style.render(&json!({ "devices": ids.len() }), |_, _| {
            format!("{verb} {devices_text}\n")
        }))
    };

    if args.dry_run {
        return Ok(render_summary("would delete"));
    }
    if ids.is_empty() {
        return Err(CommandError::Unsuccessful {
            output: String::new(),
            reason: "no device matches the query".to_owned(),
        });
    }
    let erasure_text = if args.history {
        " and erases the history"
    } else {
        ""
    };
    confirm(
        style,
        &format!("This deletes {devices_text}{erasure_text}. It cannot be undone."),
    )?;

    let mut progress = Progress::start();
    let mut deleted = 0;
    let mut error_status = 404;
    let mut errors = Vec::new();
    for batch in ids.chunks(CONCURRENCY) {
        let results = join_all(batch.iter().map(|id| delete(client, id, args, RETRIES_MAX))).await;
        for (id, render_summary) in batch.iter().zip(results) {
            let Err(error) = render_summary else {
                deleted += 1;
                continue;
            };
            errors.push(format!("{id}: {error}"));
            if error.status() != 404 {
                error_status = error.status();
            }
        }

        // Any failure but a missing device would probably repeat for all the others.
        if error_status != 404 {
            break;
        }
        progress.update(format_args!("deleted {deleted} of {devices_text}"));
    }

    if errors.is_empty()
        && let Some(last_id) = ids.last()
    {
        return Ok(CommandOutput {
            stderr: Box::pin(fetch_erasure_note(client, args, last_id)).await,
            ..render_summary("deleted")
        });
    }
    let message = format!(
        "deleted only {deleted} of {devices_text}\n{}",
        errors.join("\n")
    );
    Err(CommandError::Partial {
        output: String::new(),
        status: error_status,
        refused: message,
    })
}

async fn fetch_erasure_note(client: &Client, args: &DeleteArgs, id: &str) -> String {
    let sites_text = if args.history {
        erase::sites_note(client, id).await
    } else {
        String::new()
    };
    let mut note = erasure_note(args.history, id, &sites_text);
    if args.history {
        note.push_str(&erase::sensors_note(client, id).await);
    }
    note
}

fn erasure_note(is_erased: bool, id: &str, sites_text: &str) -> String {
    if !is_erased {
        return String::new();
    }
    let scope_text = if sites_text.is_empty() {
        ""
    } else {
        " in this cluster"
    };
    format!(
        "the history is erased{scope_text}: `umbel ctl device erase-history {id} --status` shows its removal from disk\n{sites_text}"
    )
}

/// Resolves a query once, so that only the devices that the user confirmed are deleted.
async fn select(client: &Client, args: &DeleteArgs) -> Result<BTreeSet<String>, CommandError> {
    let Some(query) = &args.query else {
        return Ok(args.ids.iter().cloned().collect());
    };
    // An unset shell variable must not select the fleet.
    if query.trim().is_empty() {
        return Err(CommandError::Usage(
            "the query is empty: to delete all devices, use -q '*'".to_owned(),
        ));
    }

    let listing = list(
        client,
        &DEVICES,
        vec![("q", query.clone())],
        DEVICES_MAX + 1,
    )
    .await?;
    if listing.items.len() > DEVICES_MAX {
        return Err(CommandError::Usage(format!(
            "more than {DEVICES_MAX} devices match: use a narrower query"
        )));
    }
    if !listing.missing_shards.is_empty() {
        return Err(CommandError::Incomplete(format!(
            "nothing was deleted: {}",
            missing_shards_note(&listing.missing_shards).trim_end()
        )));
    }

    Ok(listing
        .items
        .iter()
        .map(|device| text(&device["id"]))
        .collect())
}

async fn delete(
    client: &Client,
    id: &str,
    args: &DeleteArgs,
    mut retries_left: u32,
) -> Result<(), CommandError> {
    let mut query = vec![("shadows", args.shadows.to_string())];
    // Older releases reject these parameters.
    query.extend(args.retained.then(|| ("retained", "true".to_owned())));
    query.extend(args.history.then(|| ("history", "true".to_owned())));

    loop {
        let reply = client
            .request(Method::DELETE, &path(id), &query, None, None)
            .await?;
        match reply.status {
            200..300 => return Ok(()),
            429 if retries_left > 0 => retries_left -= 1,
            status => return Err(CommandError::from_response(status, &reply.body)),
        }
        tokio::time::sleep(reply.retry_after.unwrap_or(RETRY_PAUSE)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::erasure_note;

    #[test]
    fn only_an_erasure_names_its_status_command() {
        assert!(erasure_note(true, "oven", "").contains("erase-history oven --status"));
        assert_eq!(erasure_note(false, "oven", ""), "");
    }
}
