//! The verbs that all resource kinds share.

use clap::{Args, Subcommand};
use serde_json::json;
use umbel_core::catalog::Kind;

use super::{
    editor, fields,
    impact::{self, Change},
    kind,
};
use crate::commands::{
    CommandOutput,
    args::assignment,
    client::{Client, Method},
    failure::CommandError,
    pagination::Page,
    show::Style,
};

/// Verbs of a noun that is a resource kind. The help replaces "resource" with that noun.
#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// List resources.
    List(Page),
    /// Print one resource in the format that `apply` reads.
    Get {
        /// Resource name.
        name: String,
    },
    /// Create a new resource. To create it from a file, use `umbel ctl apply`.
    Create(SpecArgs),
    /// Change one resource. Without fields, opens it in $VISUAL or $EDITOR.
    Edit(SpecArgs),
    /// Delete one resource.
    Delete(DeleteArgs),
}

/// Subcommands of `umbel ctl resource`.
#[derive(Clone, Debug, Subcommand)]
pub enum ResourceCommand {
    /// List the resources of a kind.
    List {
        #[command(flatten)]
        of: KindArg,
        #[command(flatten)]
        page: Page,
    },
    /// Print a resource in the format that `apply` reads.
    Get {
        #[command(flatten)]
        of: KindArg,
        /// Resource name. For sessions, the user name.
        name: String,
    },
    /// Create a resource. To create it from a file, use `umbel ctl apply`.
    Create {
        #[command(flatten)]
        of: KindArg,
        #[command(flatten)]
        args: SpecArgs,
    },
    /// Change a resource. Without fields, opens it in $VISUAL or $EDITOR.
    Edit {
        #[command(flatten)]
        of: KindArg,
        #[command(flatten)]
        args: SpecArgs,
    },
    /// Delete a resource.
    Delete {
        #[command(flatten)]
        of: KindArg,
        #[command(flatten)]
        args: DeleteArgs,
    },
}

/// A resource kind.
#[derive(Clone, Copy, Debug, Args)]
pub struct KindArg {
    #[arg(value_parser = kind, help = format!("Resource kind, singular or plural: {}", Kind::ALL.map(Kind::singular).join(", ")))]
    kind: Kind,
}

/// A resource name with fields.
#[derive(Clone, Debug, Args)]
pub struct SpecArgs {
    /// Resource name.
    name: String,
    /// Fields of the spec. Join nested names with dots. Write lists and maps in YAML: `[a, b]`, `{a: 1}`. `null` removes a field.
    #[arg(value_name = "FIELD=VALUE", value_parser = assignment)]
    fields: Vec<(String, String)>,
}

/// A resource to delete.
#[derive(Clone, Debug, Args)]
pub struct DeleteArgs {
    /// Resource name.
    name: String,
    /// Delete it even if resources, devices or certificates depend on it.
    #[arg(long)]
    force: bool,
}

impl ResourceCommand {
    pub(in crate::commands) fn split(self) -> (Kind, Verb) {
        match self {
            Self::List { of: selector, page } => (selector.kind, Verb::List(page)),
            Self::Get { of: selector, name } => (selector.kind, Verb::Get { name }),
            Self::Create { of: selector, args } => (selector.kind, Verb::Create(args)),
            Self::Edit { of: selector, args } => (selector.kind, Verb::Edit(args)),
            Self::Delete { of: selector, args } => (selector.kind, Verb::Delete(args)),
        }
    }
}

pub(in crate::commands) async fn run(
    client: &Client,
    kind: Kind,
    verb: Verb,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let (method, args) = match verb {
        Verb::List(page) => return super::get(client, kind, None, &page, style).await,
        Verb::Get { name } => {
            let page = Page {
                all: true,
                ..Page::default()
            };
            return super::get(client, kind, Some(&name), &page, style).await;
        },
        Verb::Delete(args) => {
            return super::delete(client, kind, &args.name, args.force, style).await;
        },
        Verb::Edit(args) if args.fields.is_empty() => {
            return editor::edit(client, kind, &args.name, style).await;
        },
        Verb::Edit(args) => (Method::PATCH, args),
        Verb::Create(args) => (Method::POST, args),
    };

    let spec = fields::parse_assignments(&args.fields)?.to_text();
    Write {
        method,
        kind,
        name: &args.name,
        spec,
        revision: None,
    }
    .send(client, style)
    .await
}

/// A request that creates (POST), replaces (PUT) or patches a resource.
pub(in crate::commands) struct Write<'a> {
    pub(in crate::commands) method: Method,
    pub(in crate::commands) kind: Kind,
    pub(in crate::commands) name: &'a str,
    /// JSON text.
    pub(in crate::commands) spec: String,
    /// The write fails if the resource has another revision.
    pub(in crate::commands) revision: Option<u64>,
}

impl Write<'_> {
    pub(in crate::commands) async fn send(
        self,
        client: &Client,
        style: Style,
    ) -> Result<CommandOutput, CommandError> {
        let Self {
            method,
            kind,
            name,
            spec,
            revision,
        } = self;
        let is_new = method == Method::POST;
        let mut path = vec!["api", "v1", kind.plural()];
        let (body, outcome) = if is_new {
            (
                format!(r#"{{"name":{},"spec":{spec}}}"#, json!(name)),
                "created",
            )
        } else {
            path.push(name);
            (format!(r#"{{"spec":{spec}}}"#), "changed")
        };

        if style.needs_confirmation && impact::KINDS.contains(&kind) {
            let dry_run = [("dry_run", "true".to_owned())];
            let preview = client
                .send(
                    method.clone(),
                    &path,
                    &dry_run,
                    Some(body.clone()),
                    revision,
                )
                .await?;
            let old_spec = if is_new {
                None
            } else {
                client.get(&path, &[]).await?.get("spec").cloned()
            };
            let new_spec = preview.get("spec").cloned();
            impact::confirm(
                client,
                vec![Change {
                    kind,
                    name,
                    old_spec,
                    new_spec,
                }],
                style,
            )
            .await?;
        }

        let resource = client
            .send(method, &path, &[], Some(body), revision)
            .await?;
        Ok(CommandOutput {
            stdout: style.render(&resource, |_, _| format!("{kind} {name} {outcome}\n")),
            stderr: super::show::notes(&resource),
        })
    }
}
