//! A real S3 server that verifies signatures: `rclone serve s3`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use crate::{BackgroundProcess, eventually};

/// A server with one bucket, killed when dropped. Its secret key is `right`.
pub struct S3Server {
    _process: BackgroundProcess,
    address: String,
    folder: TempDir,
}

impl S3Server {
    pub fn start() -> Self {
        let rclone = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/rclone/bin/rclone");
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("root/clips")).unwrap();

        let arguments = "serve s3 root --addr 127.0.0.1:0 --auth-key umbel,right --log-file log";
        let mut command = Command::new(rclone);
        let process =
            BackgroundProcess::start(command.args(arguments.split(' ')).current_dir(&folder));

        let address = eventually("rclone listens", || {
            let log = fs::read_to_string(folder.path().join("log")).ok()?;
            let (_, url) = log.split_once("[http://")?;
            Some(url.split_once(['/', ']'])?.0.to_owned())
        });
        Self {
            _process: process,
            address,
            folder,
        }
    }

    /// The directory that has a file for each object.
    pub fn bucket(&self) -> PathBuf {
        self.folder.path().join("root/clips")
    }

    /// Returns the `[media]` table of a node that uses this secret key.
    pub fn config(&self, secret: &str) -> String {
        let file = self.folder.path().join("secret");
        fs::write(&file, secret).unwrap();
        format!(
            "[media]\ns3_endpoint = \"http://{}\"\ns3_bucket = \"clips\"\ns3_access_key = \"umbel\"\n\
             s3_secret_key_file = \"{}\"\n",
            self.address,
            file.display()
        )
    }
}
