//! A private network: one namespace per node, and one with a bridge between them. The host's
//! network and firewall rules are untouched.

use std::{
    fs::File,
    os::fd::AsFd as _,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::run_checked;

/// Networks that this process has made.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// The bridge and the nodes' namespaces; removed when dropped.
pub struct Network {
    hub: Namespace,
    nodes: Vec<Namespace>,
}

impl Network {
    /// An empty network.
    pub fn create() -> Result<Self> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "partitions are made in network namespaces, which needs root"
        );
        let n = COUNT.fetch_add(1, Ordering::Relaxed);
        let hub = Namespace {
            name: format!("umbel-{}-{n}", std::process::id()),
            address: String::new(),
        };
        hub.add()?;
        let this = Self {
            hub,
            nodes: Vec::new(),
        };
        let bridge = ["ip", "link", "add", "bridge", "type", "bridge"];
        this.hub.run(&bridge)?;
        this.hub.run(&["ip", "link", "set", "bridge", "up"])?;
        Ok(this)
    }

    /// Adds a namespace for a node and connects it to the bridge.
    pub fn add_node(&mut self) -> Result<Namespace> {
        let n = self.nodes.len();
        let node = Namespace {
            name: format!("{}-{n}", self.hub.name),
            address: format!("10.77.0.{}", n + 1),
        };
        node.add()?;
        self.nodes.push(node.clone());
        let (port, prefix) = (format!("port{n}"), format!("{}/24", node.address));
        self.hub.run(&[
            "ip", "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &node.name,
        ])?;
        let up = ["ip", "link", "set", &port, "master", "bridge", "up"];
        self.hub.run(&up)?;
        node.run(&["ip", "address", "add", &prefix, "dev", "eth0"])?;
        node.run(&["ip", "link", "set", "eth0", "up"])?;
        node.run(&["ip", "link", "set", "lo", "up"])?;
        Ok(node)
    }

    /// The nodes' namespaces, in the order in which they were made.
    pub fn nodes(&self) -> &[Namespace] {
        &self.nodes
    }

    /// Removes all partitions.
    pub fn heal(&self) -> Result<()> {
        self.nodes.iter().try_for_each(Namespace::heal)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for namespace in self.nodes.iter().chain([&self.hub]) {
            // Also removes its interfaces. Fails if the namespace was never created.
            let delete = ["netns", "del", &namespace.name];
            drop(Command::new("ip").args(delete).output());
        }
    }
}

/// A node's network namespace.
#[derive(Clone, Debug)]
pub struct Namespace {
    name: String,
    /// Its address for the other nodes.
    pub address: String,
}

impl Namespace {
    fn add(&self) -> Result<()> {
        run_checked(Command::new("ip").args(["netns", "add", &self.name])).map(drop)
    }

    /// Runs a command in the namespace. The command must succeed.
    pub fn run(&self, command: &[&str]) -> Result<()> {
        let mut ip = Command::new("ip");
        run_checked(ip.args(["netns", "exec", &self.name]).args(command)).map(drop)
    }

    /// Moves the calling thread into the namespace permanently.
    pub fn enter(&self) -> Result<()> {
        let file = File::open(format!("/var/run/netns/{}", self.name)).context("namespace")?;
        Ok(move_into_link_name_space(
            file.as_fd(),
            Some(LinkNameSpaceType::Network),
        )?)
    }

    /// Runs `work` in the namespace. Its sockets and child processes stay there.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        // Use a separate thread, because it never leaves the namespace.
        thread::scope(
            |scope| match scope.spawn(|| self.enter().map(|()| work())).join() {
                Ok(result) => result,
                Err(panic) => std::panic::resume_unwind(panic),
            },
        )
    }

    /// Drops incoming packets from `to`. Outgoing packets are unaffected.
    pub fn drop_packets_from(&self, to: &Self) -> Result<()> {
        self.drop_incoming(&["-s", &to.address])
    }

    /// Drops incoming gossip (UDP) only.
    pub fn drop_gossip(&self) -> Result<()> {
        self.drop_incoming(&["-p", "udp"])
    }

    /// Silently drops the client traffic of this port in both directions.
    pub fn drop_client_traffic(&self, port: u16) -> Result<()> {
        let port = port.to_string();
        self.drop_incoming(&["-i", "lo", "-p", "tcp", "--dport", &port])?;
        self.drop_incoming(&["-i", "lo", "-p", "tcp", "--sport", &port])
    }

    fn drop_incoming(&self, which: &[&str]) -> Result<()> {
        self.run(&[&["iptables", "-w", "-A", "INPUT"], which, &["-j", "DROP"]].concat())
    }

    /// Removes all packet filters.
    pub fn heal(&self) -> Result<()> {
        self.run(&["iptables", "-w", "-F"])
    }
}
