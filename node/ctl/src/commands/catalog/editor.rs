//! Editing a resource as YAML in the user's editor.

use std::{
    env, fs,
    io::{self, IsTerminal as _, stdin},
    path::Path,
    process::Command,
};

use umbel_core::{catalog::Kind, json::Json};

use super::{files, get_field, plan::number, verbs::Write};
use crate::commands::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    show::Style,
    stderr_output, yaml,
};

pub(super) async fn edit(
    client: &Client,
    kind: Kind,
    name: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if !stdin().is_terminal() {
        return Err(CommandError::Usage(
            "an editor needs a terminal: add FIELD=VALUE arguments instead".to_owned(),
        ));
    }

    let resource = client
        .get_document(&["api", "v1", kind.plural(), name], &[])
        .await?;
    let fields =
        ["kind", "name", "spec"].map(|field| (field.into(), get_field(&resource, field).clone()));
    let original = yaml::document(&Json::Object(fields.into_iter().collect()));

    let io_error =
        |error: io::Error| CommandError::Incomplete(format!("cannot edit {kind} {name}: {error}"));
    let mut file = tempfile::Builder::new()
        .prefix("umbel-")
        .suffix(".yaml")
        .tempfile()
        .map_err(io_error)?;
    if !run_editor(file.path(), &original).map_err(io_error)? {
        return Ok(stderr_output(format!("{kind} {name} unchanged\n")));
    }

    let result = async {
        let spec = match files::read(&[file.path().to_owned()])?.as_slice() {
            [source] if source.document.kind == kind && source.document.name.as_str() == name => {
                source.document.spec.clone()
            },
            _ => {
                return Err(CommandError::Usage(format!(
                    "the file must contain only {kind} {name}"
                )));
            },
        };
        // A built-in resource has revision 0, and is not stored yet.
        let revision =
            Some(number(get_field(&resource, "revision"))).filter(|revision| *revision > 0);
        Write {
            method: Method::PUT,
            kind,
            name,
            spec,
            revision,
        }
        .send(client, style)
        .await
    };

    let result = Box::pin(result).await;
    file.disable_cleanup(result.is_err());
    result.map_err(|error| CommandError::Partial {
        output: String::new(),
        status: error.status(),
        refused: format!("{error}\nYour edit is saved in {}", file.path().display()),
    })
}

/// Returns whether the user changed the text.
fn run_editor(file: &Path, text: &str) -> io::Result<bool> {
    fs::write(file, text)?;
    let mut editors = ["VISUAL", "EDITOR"].into_iter().filter_map(env::var_os);
    let mut script = editors
        .find(|editor| !editor.is_empty())
        .unwrap_or_else(|| "vi".into());
    // The variable can contain options, such as `code --wait`.
    script.push(" \"$1\"");

    let status = Command::new("sh")
        .arg("-c")
        .arg(script)
        .arg("sh")
        .arg(file)
        .status()?;
    if !status.success() {
        return Err(io::Error::other(format!(
            "the editor failed ({status}); check $VISUAL and $EDITOR"
        )));
    }
    Ok(fs::read(file)? != text.as_bytes())
}
