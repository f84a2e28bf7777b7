//! The network between the namespaces: a router in this process that forwards IP packets between TUN devices.
//!
//! It drops and delays real packets, so the nodes' TCP stacks retransmit and time out as they would on a faulty network.
//! Unlike `netem` and `nftables`, it needs no kernel module other than TUN.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

pub const PEER_PORT: u16 = 7000;

/// The host number of the clients. No fault rule applies to it, so they reach the nodes on both sides of a partition.
const CLIENTS: usize = 100;

const MTU: usize = 9000;

/// The most packets that can be delayed at once. Further ones are dropped, as by any router with a full queue.
const DELAYED_MAX: usize = 4096;

#[derive(Debug, Clone, Copy)]
pub enum Effect {
    /// Drops this percentage of the packets.
    Loss(u32),
    /// Drops the packets to the peer port, as a firewall does. Connections in the other direction keep working.
    Firewall,
    /// Delays each packet by 75 to 100 % of this duration, which also reorders packets.
    Delay(Duration),
}

/// An effect on the packets from some hosts to others.
#[derive(Debug, Clone)]
pub struct Rule {
    pub from: Vec<usize>,
    pub to: Vec<usize>,
    pub effect: Effect,
}

pub struct Router {
    /// The TUN devices by host number, which is the last byte of the address.
    devices: BTreeMap<usize, File>,
    /// The active rules, by the name of the fault that added them.
    pub rules: RwLock<BTreeMap<&'static str, Vec<Rule>>>,
}

pub fn address(host: usize) -> String {
    format!("10.0.0.{host}")
}

/// The argument with which `nsenter` enters a node's namespace.
pub fn namespace(node: usize) -> String {
    format!("--net=/run/netns/{node}")
}

/// Creates a TUN device, which exists as long as the file is open.
fn create_device(name: &str) -> File {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TUN_NO_PI: u16 = 0x1001;
    let file = File::options().read(true).write(true).open("/dev/net/tun").unwrap();
    let mut request = [0u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&IFF_TUN_NO_PI.to_ne_bytes());
    #[expect(unsafe_code, reason = "no safe wrapper exists")]
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`: at most 40 bytes, with the name at 0 and the flags at 16.
    unsafe { ioctl(&file, Updater::<TUNSETIFF, _>::new(&mut request)) }.unwrap();
    file
}

impl Router {
    /// Creates a namespace for each of the nodes 1 to `nodes`, and connects them and the current namespace.
    pub fn start(nodes: usize, generator: &mut StdRng) -> Arc<Self> {
        let hosts = (1..=nodes).chain([CLIENTS]);
        let devices = hosts.map(|host| (host, create_device(&format!("tun{host}")))).collect();
        let router = Arc::new(Self { devices, rules: RwLock::default() });
        let (delayed, queue) = mpsc::sync_channel(DELAYED_MAX);
        for &host in router.devices.keys() {
            let mut ip = "ip".to_owned();
            if host != CLIENTS {
                super::shell(&format!("ip netns add {host} && ip link set tun{host} netns {host}"));
                ip = format!("nsenter {} ip", namespace(host));
            }
            super::shell(&format!("{ip} address add {}/24 dev tun{host}", address(host)));
            super::shell(&format!("{ip} link set lo up && {ip} link set tun{host} mtu {MTU} up"));
            let (router, delayed, seed) = (router.clone(), delayed.clone(), generator.random());
            std::thread::spawn(move || router.forward(host, &delayed, StdRng::seed_from_u64(seed)));
        }
        let delayer = router.clone();
        std::thread::spawn(move || delayer.deliver_delayed(&queue));
        router
    }

    fn forward(&self, from: usize, delayed: &mpsc::SyncSender<(Instant, Vec<u8>)>, mut generator: StdRng) {
        let mut buffer = [0; MTU];
        loop {
            let length = (&self.devices[&from]).read(&mut buffer).unwrap();
            let packet = &buffer[..length];
            match self.delay(from, packet, &mut generator) {
                Some(Duration::ZERO) => self.deliver(packet),
                Some(delay) => drop(delayed.try_send((Instant::now() + delay, packet.to_vec()))),
                None => {}
            }
        }
    }

    /// How long a packet is delayed. `None` if it is dropped.
    fn delay(&self, from: usize, packet: &[u8], generator: &mut StdRng) -> Option<Duration> {
        // Only IPv4 without options is routed. TCP and UDP have the destination port at the same offset.
        let header = packet.get(..24).filter(|header| header[0] == 0x45)?;
        let (to, port) = (usize::from(header[19]), u16::from_be_bytes([header[22], header[23]]));
        let (rules, mut delay) = (self.rules.read().unwrap(), Duration::ZERO);
        for rule in rules.values().flatten().filter(|rule| rule.from.contains(&from) && rule.to.contains(&to)) {
            match rule.effect {
                Effect::Loss(percent) if generator.random_ratio(percent, 100) => return None,
                Effect::Firewall if port == PEER_PORT => return None,
                Effect::Delay(most) => delay += most.mul_f64(generator.random_range(0.75..1.0)),
                Effect::Loss(_) | Effect::Firewall => {}
            }
        }
        Some(delay)
    }

    fn deliver(&self, packet: &[u8]) {
        if let Some(mut device) = self.devices.get(&usize::from(packet[19])) {
            device.write_all(packet).unwrap();
        }
    }

    fn deliver_delayed(&self, queue: &mpsc::Receiver<(Instant, Vec<u8>)>) {
        let mut waiting: BTreeMap<(Instant, u64), Vec<u8>> = BTreeMap::new();
        for sequence in 0..u64::MAX {
            while let Some(due) = waiting.first_entry().filter(|first| first.key().0 <= Instant::now()) {
                self.deliver(&due.remove());
            }
            let next = waiting.keys().next().map(|(due, _)| due.saturating_duration_since(Instant::now()));
            if let Ok((due, packet)) = queue.recv_timeout(next.unwrap_or(Duration::from_secs(60)))
                && waiting.len() < DELAYED_MAX
            {
                waiting.insert((due, sequence), packet);
            }
        }
    }
}
