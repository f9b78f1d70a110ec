//! A disk whose power can be cut, or that is filled up: a file system in a file, shut down by force.
//!
//! `xfs_io -x -c shutdown` makes the kernel drop everything that was not written to the image, which is what a power
//! cut does. The writer is frozen first: a cut that races with a returning `fsync` would blame a correct writer.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    str::FromStr,
    time::Duration,
};

use anyhow::{Context as _, Error, Result, bail};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use crate::{run_checked, wait::until};

/// Delay between freezing the writer and the cut, so that no system call is in flight.
pub const FREEZE_DELAY: Duration = Duration::from_millis(100);
const DETACH_TIMEOUT: Duration = Duration::from_mins(1);
/// The file that takes all space.
const BALLAST: &str = "ballast";

/// The file system on the disk.
#[derive(Clone, Copy, Debug)]
pub enum FileSystem {
    /// `ext4`
    Ext4,
    /// `xfs`
    Xfs,
}

impl FromStr for FileSystem {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "ext4" => Ok(Self::Ext4),
            "xfs" => Ok(Self::Xfs),
            _ => bail!("ext4 or xfs is meant"),
        }
    }
}

/// A mounted disk; unmounted when dropped.
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
}

impl Disk {
    /// Creates and mounts an empty file system of size `bytes` in `folder`. Needs root and a loop
    /// device.
    pub fn create(folder: &Path, file_system: FileSystem, bytes: u64) -> Result<Self> {
        let image = folder.join("disk.img");
        let mount = folder.join("disk");
        fs::create_dir_all(&mount)?;
        fs::File::create(&image)?.set_len(bytes)?;
        match file_system {
            FileSystem::Ext4 => {
                run_checked(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))?
            },
            FileSystem::Xfs => {
                run_checked(Command::new("mkfs.xfs").args(["-q", "-f"]).arg(&image))?
            },
        };
        let disk = Self { image, mount };
        disk.attach()?;
        Ok(disk)
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Drops what was not made durable. The writer must be frozen.
    pub fn cut(&self) -> Result<()> {
        let mut shutdown = Command::new("xfs_io");
        shutdown.args(["-x", "-c", "shutdown"]).arg(&self.mount);
        run_checked(&mut shutdown).map(drop)
    }

    /// Allocates all free space with `fallocate`.
    pub fn fill(&self) -> Result<()> {
        let ballast = fs::File::create(self.mount.join(BALLAST))?;
        let mut end = 0;
        for chunk_bytes in [64 << 20, 1 << 20, 4 << 10] {
            loop {
                match fallocate(&ballast, FallocateFlags::empty(), end, chunk_bytes) {
                    Ok(()) => end += chunk_bytes,
                    Err(Errno::NOSPC) => break,
                    Err(error) => return Err(error).context("allocate space"),
                }
            }
        }
        Ok(())
    }

    /// Frees the space that [`Disk::fill`] allocated.
    pub fn make_room(&self) -> Result<()> {
        fs::remove_file(self.mount.join(BALLAST)).context("free space")
    }

    /// Remounts the disk after a cut. The writer must have exited.
    pub fn restore(&self) -> Result<()> {
        run_checked(Command::new("umount").arg(&self.mount))?;
        // Other tests copy the mount into their mount namespaces. While a copy exists, `mount` returns the file system that
        // was shut down. Removing the mount point detaches all copies.
        fs::remove_dir(&self.mount)?;
        fs::create_dir(&self.mount)?;
        until(DETACH_TIMEOUT, "the kernel releases the disk image", || {
            let devices = run_checked(Command::new("losetup").arg("-j").arg(&self.image))?;
            Ok(devices.is_empty().then_some(()))
        })?;
        self.attach()
    }

    fn attach(&self) -> Result<()> {
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(&self.image).arg(&self.mount);
        run_checked(&mut mount).map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmount lazily, because a writer may still be running.
        drop(Command::new("umount").arg("-l").arg(&self.mount).output());
    }
}
