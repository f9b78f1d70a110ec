//! Arguments of `umbel ca`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use umbel_core::certificate::KeyKind;

use crate::commands::{Asker, Connection};

/// `umbel ca`
#[derive(Debug, Args)]
pub struct CaArgs {
    /// Folder of the authority.
    #[arg(long, default_value = "umbel-data/ca", global = true)]
    pub dir: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: CaCommand,
}

/// An authority of the catalog.
#[derive(Debug, Args)]
pub struct NamedAuthority {
    /// The site whose devices it signs; without one it signs those that no other does.
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// Its certificates open nothing but enrolment, as those that a maker puts into new devices.
    #[arg(long, conflicts_with = "site")]
    pub bootstrap: bool,
    /// The keys that are made for devices that have none: `p-256`, `p-384` or `rsa-2048`.
    #[arg(long, value_name = "KIND")]
    pub device_keys: Option<KeyKind>,
    /// What becomes of certificates that nobody has on record: `admit` lets in whom they name, `register` puts them on record
    /// when their devices connect first, `refuse` refuses them.
    #[arg(long, value_parser = ["admit", "register", "refuse"], conflicts_with = "bootstrap")]
    pub newcomers: Option<String>,
    /// The template that says what newcomers get; without it somebody has to activate each.
    #[arg(long, value_name = "NAME", requires = "newcomers")]
    pub template: Option<String>,
    /// For people.
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Where to ask, and as whom.
    #[command(flatten)]
    pub asker: Asker,
}

/// What the authority can do.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Make an authority in an empty folder.
    Init {
        /// Its name.
        #[arg(long, default_value = "Umbel local authority")]
        name: String,
        /// Its key: `p-256`, `p-384`, or `rsa-2048` for devices that know nothing else.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
    },
    /// Write a certificate and key for a device, or for all devices of a list.
    Issue {
        /// The device id.
        #[arg(required_unless_present = "from")]
        device: Option<String>,
        /// Have the cluster sign for each device of this list (`-`: standard input): an id in each line, `ID,REQUEST`, or JSON
        /// with `id` and `csr`. Each gets a line of JSON that says what came of it.
        #[arg(long, value_name = "FILE", conflicts_with = "device")]
        from: Option<PathBuf>,
        /// Only check the list.
        #[arg(long, requires = "from")]
        dry_run: bool,
        /// Folder to write to; default: `devices` in the authority's folder, or beside it if that is called `ca`.
        #[arg(long)]
        out: Option<PathBuf>,
        /// The keys that are made: `p-256`, `p-384` or `rsa-2048`.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
        /// The cluster that puts it on record, if one is named.
        #[command(flatten)]
        connection: Box<Connection>,
    },
    /// Write a certificate for a device whose key stays with it.
    Sign {
        /// The device id.
        device: String,
        /// Its request (PKCS #10, PEM or DER), such as `openssl req -new` makes.
        #[arg(long, value_name = "FILE")]
        csr: PathBuf,
        /// Folder to write to; default: as with `issue`.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Make an authority below this one, so that the key of this one can lie in a safe.
    Intermediate {
        /// Its name.
        name: String,
        /// Folder to write to; it must hold no authority.
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
    },
    /// Make an authority in the catalog of a running cluster: every node signs with it.
    Create {
        /// What it is called there.
        name: String,
        /// What it is for, and where to ask.
        #[command(flatten)]
        named: NamedAuthority,
    },
    /// Put an authority and its key into the catalog of a running cluster: every node signs with it. `--dir` says where
    /// its `ca.pem` and `ca.key` are.
    Import {
        /// What it is called there.
        name: String,
        /// Its certificate, if it is not `ca.pem` in the folder.
        #[arg(long, value_name = "FILE")]
        certificate: Option<PathBuf>,
        /// Its key, if it is not `ca.key` in the folder. With `--certificate` and `--newcomers` none is needed: others sign.
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// What it is for, and where to ask.
        #[command(flatten)]
        named: NamedAuthority,
    },
    /// Write a certificate and key for a server.
    Server {
        /// DNS names and addresses by which clients reach it.
        #[arg(required = true)]
        names: Vec<String>,
        /// Folder to write to; default: the authority's.
        #[arg(long)]
        out: Option<PathBuf>,
        /// Its key: `p-256`, `p-384`, or `rsa-2048` for devices that know nothing else, with an authority of the same kind.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
    },
}
