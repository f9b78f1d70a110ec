//! Passphrase sources for the private key.

use std::{
    ffi::OsString,
    fmt, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use zeroize::Zeroizing;

use crate::{Error, Result, error::sanitize_line};

/// The source of the passphrase that encrypts the device's private key, such as a file or a key store.
///
/// The key format is PKCS #8 with PBKDF2 and AES-256, which `openssl pkey` can read. One trailing line break is removed from a
/// file, a credential or a command's output.
///
/// ```
/// use umbel_edge::Secret;
///
/// let secret = Secret::command("tpm2_unseal", ["-c", "0x81010001"]);
/// ```
#[derive(Clone)]
pub struct Secret(Source);

#[derive(Clone)]
enum Source {
    Passphrase(Zeroizing<String>),
    File(PathBuf),
    Command(OsString, Vec<OsString>),
    Credential(String),
}

impl Secret {
    /// Uses this string as the passphrase.
    pub fn passphrase(passphrase: &str) -> Self {
        Self(Source::Passphrase(Zeroizing::new(passphrase.to_owned())))
    }

    /// Reads the passphrase from a file.
    pub fn file(path: impl AsRef<Path>) -> Self {
        Self(Source::File(path.as_ref().to_owned()))
    }

    /// Runs a program, without a shell, and uses its output as the passphrase.
    pub fn command(
        program: impl Into<OsString>,
        arguments: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Self {
        let arguments = arguments.into_iter().map(Into::into).collect();
        Self(Source::Command(program.into(), arguments))
    }

    /// Reads the passphrase from a systemd credential of the service (`LoadCredentialEncrypted=`).
    pub fn systemd_credential(name: &str) -> Self {
        Self(Source::Credential(name.to_owned()))
    }

    pub(crate) fn reveal(&self) -> Result<Zeroizing<Vec<u8>>> {
        let bytes = match &self.0 {
            Source::Passphrase(text) => Zeroizing::new(text.as_bytes().to_vec()),
            Source::File(path) => read(path)?,
            Source::Command(program, arguments) => run_command(program, arguments)?,
            Source::Credential(name) => {
                let folder = std::env::var_os("CREDENTIALS_DIRECTORY").ok_or_else(|| {
                    Error::passphrase("systemd passed no credentials to this process")
                })?;
                read(&Path::new(&folder).join(name))?
            },
        };

        if bytes.is_empty() {
            return Err(Error::passphrase("it is empty"));
        }
        Ok(bytes)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let to_error = |error| Error::passphrase(format_args!("{}: {error}", path.display()));
    fs::read(path).map(strip_newline).map_err(to_error)
}

fn run_command(program: &OsString, arguments: &[OsString]) -> Result<Zeroizing<Vec<u8>>> {
    let name = program.display();
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| Error::passphrase(format_args!("{name}: {error}")))?;
    let secret = strip_newline(output.stdout);
    if !output.status.success() {
        let status = output.status;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let reason = format!(
            "the command ended with {status}: {}",
            sanitize_line(&stderr)
        );
        return Err(Error::passphrase(reason));
    }
    Ok(secret)
}

fn strip_newline(mut bytes: Vec<u8>) -> Zeroizing<Vec<u8>> {
    if bytes.pop_if(|last| *last == b'\n').is_some() {
        bytes.pop_if(|last| *last == b'\r');
    }
    Zeroizing::new(bytes)
}
