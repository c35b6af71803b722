//! Finds a single broker that names the same ZooKeeper or controller as this node (`RollCall`).
//!
//! A call is a broadcast of four lines: a token, the node's ID, its coordinator, and the coordinator's IP address if that is
//! known. A single broker with the same coordinator and another ID sends the call back. Calls reach this machine, and the
//! virtual networks of a container, but never a physical network.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "no shard runs yet")]

use crate::clock::random_secret;
use crate::patience::finish_within;
use crate::stop::spawn_helper;
use ringlog_conf::address::host_of;
use ringlog_conf::{RollCall, RollCallPart};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::{Duration, Instant};

const PORT: u16 = 9646;
const LOOPBACK_BROADCAST: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 255);
const CALL_BYTES_MAX: usize = 4096;

const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a broker waits for an answer before it starts alone.
const ANSWER_WAIT: Duration = Duration::from_millis(400);
/// How long a broker calls while its controller accepts no nodes. That container may start later.
const CONTROLLER_WAIT: Duration = Duration::from_secs(10);
const LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// Takes this node's part in the roll call. A single broker answers from now on.
///
/// # Errors
/// The call's refusal, if another node has answered.
pub fn call_roll(roll: &RollCall) -> Result<(), String> {
    match is_answered(roll) {
        Ok(true) => Err(roll.refusal.clone()),
        Ok(false) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, "can't find out whether other brokers name the same ZooKeeper or controller");
            Ok(())
        }
    }
}

fn is_answered(roll: &RollCall) -> io::Result<bool> {
    let token = format!("{:x?}", &random_secret()[..8]);
    if roll.part != RollCallPart::Joining {
        // Every node listens before it calls, so of two that start together, at least one hears the other.
        answer_calls(roll.clone(), token.clone())?;
    }
    let wait = match roll.part {
        RollCallPart::Alone => return Ok(false),
        RollCallPart::AloneIfFirst => ANSWER_WAIT,
        RollCallPart::Joining => CONTROLLER_WAIT,
    };
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_broadcast(true)?;
    socket.set_read_timeout(Some(CALL_INTERVAL))?;
    let (mut address, mut answer) = (look_up(&roll.coordinator), [0; CALL_BYTES_MAX]);
    let deadline = Instant::now() + wait;
    while Instant::now() < deadline {
        let ip = address.map(|it| it.ip().to_string()).unwrap_or_default();
        let call = format!("{token}\n{}\n{}\n{ip}", roll.node, roll.coordinator);
        // Every container has a loopback address of its own.
        let networks =
            if address.is_some_and(|it| it.ip().is_loopback()) { Vec::new() } else { virtual_networks() };
        for network in networks.into_iter().chain([LOOPBACK_BROADCAST]) {
            let _ = socket.send_to(call.as_bytes(), (network, PORT));
        }
        if socket.recv(&mut answer).is_ok_and(|bytes| answer[..bytes].starts_with(token.as_bytes())) {
            return Ok(true);
        }
        if roll.part == RollCallPart::Joining {
            address = address.or_else(|| look_up(&roll.coordinator));
            if address.is_some_and(|it| TcpStream::connect_timeout(&it, CALL_INTERVAL).is_ok()) {
                break;
            }
        }
    }
    Ok(false)
}

fn answer_calls(roll: RollCall, own_token: String) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)).into())?;
    let (socket, mut call) = (UdpSocket::from(socket), [0; CALL_BYTES_MAX]);
    spawn_helper("roll call", move || {
        while let Ok((bytes, caller)) = socket.recv_from(&mut call) {
            let text = String::from_utf8_lossy(&call[..bytes]);
            let [token, node, coordinator, ip] = Vec::from_iter(text.split('\n'))[..] else { continue };
            let is_other = token != own_token && (node.is_empty() || node != roll.node);
            // With Docker's links, one name stands for different containers in one network.
            let is_same_host =
                || ip.is_empty() || look_up(coordinator).is_none_or(|it| it.ip().to_string() == ip);
            if is_other && coordinator == roll.coordinator && is_same_host() {
                let _ = socket.send_to(&call[..bytes], caller);
            }
        }
    })
}

/// The first address in a list such as `a:2181,b:2181/path`.
fn look_up(coordinator: &str) -> Option<SocketAddr> {
    let first = coordinator.split([',', '/']).next()?;
    let port = first.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(0);
    let host = host_of(first).to_owned();
    finish_within(LOOKUP_WAIT, [move || (host, port).to_socket_addrs().ok()?.min()]).pop()??
}

/// The broadcast addresses of the interfaces that are one end of a pair, as those of containers are.
fn virtual_networks() -> Vec<Ipv4Addr> {
    let network = |route: &str| {
        let [name, to, _, _, _, _, _, mask, ..] = Vec::from_iter(route.split_whitespace())[..] else {
            return None;
        };
        let read = |file: &str| std::fs::read_to_string(format!("/sys/class/net/{name}/{file}")).ok();
        let (to, mask) = (u32::from_str_radix(to, 16).ok()?, u32::from_str_radix(mask, 16).ok()?);
        // VLANs have another interface below them too, but they have a type.
        let is_virtual = read("iflink")? != read("ifindex")? && !read("uevent")?.contains("DEVTYPE");
        (is_virtual && mask != 0).then(|| Ipv4Addr::from((to | !mask).to_ne_bytes()))
    };
    std::fs::read_to_string("/proc/net/route").unwrap_or_default().lines().filter_map(network).collect()
}
