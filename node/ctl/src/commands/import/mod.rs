//! `umbel import aws`: copies an AWS account to a cluster. Every step is idempotent.
//!
//! A dry run takes the same steps, and the cluster evaluates each item without storing it.

mod certificates;
mod connects;
mod deletions;
mod destination;
mod devices;
mod findings;
mod policies;
mod resources;
mod rotations;
mod rules;
mod source;
mod state;

use std::{fmt::Display, path::PathBuf};

use clap::{Args, Subcommand};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use umbel_core::{
    catalog::Kind,
    import::{CERTIFICATE, Run, SHADOW, THING},
};

use self::{
    rules::{RuleArgs, RuleOptions},
    source::{Operation, Source},
    state::State,
};
use super::{
    ClientArgs, CommandOutput, client::Client, connection::Target, failure::CommandError,
    print_result, show::Style, users::style,
};
use crate::{Exit, progress::Progress};

const POLICY: &str = Kind::Policy.singular();
const TYPE: &str = Kind::Type.singular();
const GROUP: &str = Kind::Group.singular();
const TEMPLATE: &str = Kind::Template.singular();
const RULE: &str = Kind::Rule.singular();

type Outcome<T = ()> = Result<T, CommandError>;
type Step = fn(&mut Import) -> LocalBoxFuture<'_, Outcome>;

/// A step runs again while it leaves a cursor. An item is copied after those that it needs, and deleted before them.
const STEPS: &[Step] = &[
    |import| Box::pin(import.check_release()),
    |import| Box::pin(import.choose_policy_storage()),
    |import| Box::pin(import.import_policies()),
    |import| Box::pin(import.import_types()),
    |import| Box::pin(import.import_groups()),
    |import| Box::pin(import.import_templates()),
    |import| Box::pin(import.import_things()),
    |import| Box::pin(import.collect_withdrawals()),
    |import| Box::pin(import.collect_deleted_certificates()),
    |import| Box::pin(import.import_certificates()),
    |import| Box::pin(import.delete_inlined_policies()),
    |import| Box::pin(import.events()),
    |import| Box::pin(import.import_rules()),
    |import| Box::pin(import.sync_deletions(RULE, "rules")),
    |import| Box::pin(import.sync_deletions(TEMPLATE, "templates")),
    |import| Box::pin(import.sync_deletions(CERTIFICATE, "certificates")),
    |import| Box::pin(import.sync_deletions(THING, "devices")),
    |import| Box::pin(import.sync_deletions(GROUP, "groups")),
    |import| Box::pin(import.sync_deletions(TYPE, "types")),
    |import| Box::pin(import.sync_deletions(POLICY, "policies")),
    |import| Box::pin(import.list_unsupported_resources()),
    |import| Box::pin(import.list_offline_devices()),
];
const SHADOW_STEPS: &[Step] = &[
    |import| Box::pin(import.check_release()),
    |import| Box::pin(import.import_things()),
];

/// Subcommands of `umbel import`.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy things, shadows, certificates, policies, groups, types, templates and rules from AWS.
    ///
    /// Reads the AWS credentials from the environment. An interrupted import resumes, and a finished one can be repeated. Exits with
    /// code 3 if a device could not connect or an item would not work.
    Aws(AwsArgs),
}

#[derive(Debug, Args)]
pub struct AwsArgs {
    #[command(flatten)]
    destination: ClientArgs,
    /// AWS region of the account.
    #[arg(long, env = "AWS_REGION")]
    region: String,
    /// Predict the result, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Directory for the position of the import and the lists of problems and warnings.
    #[arg(long, value_name = "DIR", default_value = "aws-import")]
    state: PathBuf,
    /// Start from the beginning instead of resuming.
    #[arg(long)]
    restart: bool,
    /// Read from this server instead of AWS, such as another Umbel.
    #[arg(long, value_name = "URL")]
    endpoint_url: Option<String>,
    /// CA certificates (PEM) that verify the source. Default: the CAs of the system.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    #[command(flatten)]
    options: RepeatArgs,
    #[command(flatten)]
    rules: RuleArgs,
}

#[derive(Clone, Debug, Args)]
struct RepeatArgs {
    /// Delete the earlier copies of items that this source has deleted. Certificates become inactive. Items that are in use in Umbel also need --overwrite.
    #[arg(long)]
    delete: bool,
    /// Discard the changes made in Umbel to these items, such as `shadow/door-7`. Repeatable.
    #[arg(long, value_name = "KIND[/NAME]", value_parser = parse_selector)]
    overwrite: Vec<String>,
    /// Report the problems of these items as warnings, such as `job`. Repeatable.
    #[arg(long, value_name = "KIND[/NAME]")]
    ignore: Vec<String>,
    /// Copy only shadows, which shortens the pause at the cut-over.
    #[arg(long)]
    shadows_only: bool,
}

fn parse_selector(text: &str) -> Result<String, String> {
    const KINDS: [&str; 9] = [
        THING,
        SHADOW,
        CERTIFICATE,
        POLICY,
        TYPE,
        GROUP,
        TEMPLATE,
        RULE,
        "setting",
    ];
    let kind = text.split_once('/').map_or(text, |(kind, _)| kind);
    if KINDS.contains(&kind) {
        return Ok(text.to_owned());
    }
    Err(format!("the kind must be one of: {}", KINDS.join(", ")))
}

struct Import {
    source: Source,
    client: Client,
    state: State,
    progress: Progress,
    run: Run,
    options: RepeatArgs,
    rule_options: RuleOptions,
}

pub fn run(ImportCommand::Aws(args): ImportCommand) -> Exit<'static> {
    Box::pin(async move {
        let style = style(args.destination.output);
        print_result("import", Box::pin(import(&args, style)).await, style)
    })
}

async fn import(args: &AwsArgs, style: Style) -> Outcome<CommandOutput> {
    let rule_options = args.rules.options(&args.region)?;
    let target = Target::resolve(&args.destination.connection)?;
    let client = Client::for_target(&target)?;
    client.get(&["api", "v1", "me"], &[]).await?;

    let source = Source::connect(args).await?;
    let run = Run {
        source: source.identify().await?,
        dry_run: args.dry_run,
        overwrite: args.options.overwrite.clone(),
    };

    let run_identity = format!(
        "{run:?} {} {:?} {:?}",
        target.server, args.options, args.rules
    );
    let file_prefix = if args.dry_run { "dry-run-" } else { "" };
    let mut import = Import {
        source,
        client,
        state: State::open(&args.state, file_prefix, run_identity, args.restart)
            .map_err(state_error)?,
        progress: Progress::start(),
        run,
        options: args.options.clone(),
        rule_options,
    };

    import.run_steps().await.map_err(|error| {
        let hint = if matches!(error, CommandError::Refused { status: 403, .. }) {
            "Check the credentials and their permissions, then run the command again to resume."
        } else {
            "Run the command again to resume, or add --restart."
        };
        CommandError::Incomplete(format!("{error}\n{hint}"))
    })?;

    import.list_interruption()?;
    import.state.finish().map_err(state_error)?;
    import.summary(style)
}

impl Import {
    async fn run_steps(&mut self) -> Outcome {
        let steps = if self.options.shadows_only {
            SHADOW_STEPS
        } else {
            STEPS
        };
        while let Some(step) = steps.get(self.state.position.step) {
            step(self).await?;
            self.source.check_after_failures().await?;
            self.state.position.step += usize::from(self.state.position.cursor.is_none());
            self.state.save().map_err(state_error)?;
        }
        Ok(())
    }

    /// Reads the current step's page. The new cursor is saved only if the step succeeds.
    async fn next_page(&mut self, list_operation: Operation) -> Outcome<Vec<Value>> {
        let cursor = &mut self.state.position.cursor;
        let (page, next) = self
            .source
            .page(list_operation, &[], cursor.as_deref())
            .await?;
        *cursor = next;
        Ok(page)
    }
}

fn state_error(error: impl Display) -> CommandError {
    CommandError::Incomplete(format!("--state: {error}"))
}

/// Returns the value at a JSON pointer. AWS uses empty text for some values that are not set.
fn at<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    value
        .pointer(pointer)
        .filter(|field| *field != "")
        .unwrap_or_default()
}

fn str_at<'a>(value: &'a Value, pointer: &str) -> &'a str {
    at(value, pointer).as_str().unwrap_or_default()
}
