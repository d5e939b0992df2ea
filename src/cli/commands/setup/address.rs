//! Finds the address at which other machines reach this one, and follows a change of it.
//!
//! The file `address`, beside the node's certificate, has the address of the setup. It also says whether that was
//! detected. Only a detected address is replaced, because a given one may belong to a NAT.

use super::directory::{self, NodeDirectory};
use crate::commands::cert::is_host;
use crate::error::{Exit, Failure};
use crate::issuer::{hosts::host_of, ledger::Ledger};
use crate::output::Output;
use meshwork_node::Config;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
};

/// An address for documentation (RFC 5737), which only the default route covers.
const BEYOND_DEFAULT_ROUTE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The second word of the file `address`, if the address was detected.
const DETECTED: &str = "detected";

/// Parses a host name or IP address.
pub(super) fn host(text: &str) -> Result<String, String> {
    let bare = (is_host(text) && text.is_ascii()).then(|| text.trim_matches(['[', ']']).to_owned());
    bare.ok_or_else(|| "give a host name or an IP address, without port and scheme".to_owned())
}

/// This machine as others see it.
pub(super) struct OwnAddress {
    /// A name, or `ip` as text.
    pub(super) host: String,
    pub(super) ip: IpAddr,
    is_detected: bool,
}

impl OwnAddress {
    fn of(ip: IpAddr) -> Self {
        Self { host: ip.to_string(), ip, is_detected: true }
    }

    /// From `--advertise`.
    pub(super) fn resolve(host: &str, output: Output) -> Result<Self, Failure> {
        let all = (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
        // Debian's hosts file gives a machine's own name a loopback address.
        let wants_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok();
        let usable = all.filter(|ip| !ip.is_unspecified() && (wants_loopback || !ip.is_loopback()));
        let ip = usable.min_by_key(IpAddr::is_ipv6).ok_or_else(|| {
            Failure::usage(format!("--advertise {host} resolves to no address that other machines can reach"))
                .next("give an IP address of this machine")
        })?;
        if UdpSocket::bind((ip, 0)).is_err() {
            output.say(format!("warning: {ip} is not an address of this machine; it works only if a NAT forwards it"));
        }
        Ok(Self { host: host.to_owned(), ip, is_detected: false })
    }

    /// The address on the route to `peer`, a `HOST:PORT`.
    pub(super) fn towards(peer: &str) -> Result<Self, Failure> {
        let routed = peer.to_socket_addrs().and_then(|all| {
            let sources = all.filter_map(|peer| source_for(peer).ok());
            sources.min_by_key(IpAddr::is_ipv6).ok_or_else(|| io::ErrorKind::NetworkUnreachable.into())
        });
        routed.map(Self::of).map_err(|error| {
            Failure::new(Exit::Unreachable, format!("cannot reach {peer}: {error}"))
                .next("check the address, and this machine's network")
        })
    }

    /// The machine's only address, or else that of its default route. IPv4 is preferred.
    pub(super) fn detect() -> Result<Self, Failure> {
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        let usable = interfaces.iter().filter(|interface| !interface.is_loopback() && !interface.is_link_local());
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = usable.map(if_addrs::Interface::ip).partition(IpAddr::is_ipv4);
        match &if v4.is_empty() { v6 } else { v4 }[..] {
            [] => Err(Failure::usage("this machine has no address that others can reach")
                .next("set up its network, or give --advertise 127.0.0.1 for a mesh on this machine alone")),
            [only] => Ok(Self::of(*only)),
            several => source_for((BEYOND_DEFAULT_ROUTE, 9).into()).map(Self::of).map_err(|_| {
                Failure::usage(format!("this machine has several addresses: {several:?}"))
                    .next("choose the one that the other machines reach with --advertise")
            }),
        }
    }

    /// Writes the file `address`.
    pub(super) fn store(&self, directory: &mut NodeDirectory) -> Result<(), Failure> {
        directory.write(
            directory::ADDRESS,
            &format!("{} {}\n", self.host, if self.is_detected { DETECTED } else { "given" }),
        )
    }

    /// The address that takes the place of `lost`: that on the route to a seed, or else the machine's main one.
    fn replacing(lost: IpAddr, seeds: &[String]) -> Option<Self> {
        let routed = seeds.iter().filter_map(|seed| Self::towards(seed).ok());
        routed.chain(Self::detect()).find(|it| !it.ip.is_loopback() && it.ip.is_ipv4() == lost.is_ipv4())
    }

    pub(super) fn with_port(&self, port: u16) -> String {
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }

    /// The address to listen at: all of its family, unless the mesh is on loopback.
    pub(super) fn listen_ip(&self) -> IpAddr {
        if self.ip.is_loopback() { self.ip } else { unspecified(self.ip) }
    }
}

/// Replaces a detected address that this machine no longer has. The issuer's `issuer.address` follows its own address,
/// also an edited one. Returns `transport.advertise` if the node is of `init` or `join`.
pub(crate) fn follow(config: &mut Config) -> Option<String> {
    let stored = std::fs::read_to_string(config.tls.files.cert.with_file_name(directory::ADDRESS)).ok()?;
    let (first, origin) = stored.trim().split_once(' ')?;
    let is_first = |address: &str| host_of(address).is_some_and(|host| host.eq_ignore_ascii_case(first));
    let is_lost = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_err_and(|it| it.kind() == io::ErrorKind::AddrNotAvailable);
    let advertise = config.transport.advertise.as_mut()?;
    if let Some(lost) = first.parse().ok().filter(|ip| origin == DETECTED && is_first(advertise) && is_lost(ip))
        && let Ok(old) = advertise.parse::<SocketAddr>()
        && let Some(new) = OwnAddress::replacing(lost, &config.transport.seeds)
    {
        *advertise = new.with_port(old.port());
        tracing::warn!("this machine no longer has the address {lost}, so the node advertises {advertise}");
        let listeners = [Some(&mut config.transport.listen), config.resp.listen.as_mut(), config.http.as_mut()];
        listeners.into_iter().flatten().filter(|it| it.ip() == lost).for_each(|it| it.set_ip(new.ip));
    }
    let advertise = config.transport.advertise.clone()?;
    if let Some(issuer_dir) = config.issuer_dir.as_ref().filter(|_| !is_first(&advertise)) {
        if config.issuer_address.as_deref().is_some_and(is_first) {
            config.issuer_address = Some(advertise.clone());
        }
        // The others cannot find this node, and it may have stopped before it stored its list of members.
        if config.transport.seeds.is_empty() {
            config.transport.seeds = Ledger::open(issuer_dir).map(|it| it.admitted_addresses()).unwrap_or_default();
        }
    }
    Some(advertise)
}

fn unspecified(family: IpAddr) -> IpAddr {
    if family.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Asks the routing table. Connecting a UDP socket sends nothing.
fn source_for(peer: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((unspecified(peer.ip()), 0))?;
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}
