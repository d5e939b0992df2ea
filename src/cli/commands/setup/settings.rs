//! Builds the configuration of a new node, and checks it against this machine.
//!
//! Variables and `--set` override the defaults. They cannot change the fixed settings, which must match the node's
//! files or its mesh.

use super::directory::{self, NodeDirectory};
use super::{MachineArgs, address::OwnAddress};
use crate::commands::config::environment;
use crate::error::{Exit, Failure};
use crate::issuer::server::given_settings;
use meshwork_node::Config;
use std::{
    collections::BTreeMap,
    fmt::Write,
    net::{SocketAddr, UdpSocket},
    path::Path,
};

/// Values are TOML.
pub(super) struct Settings {
    defaults: BTreeMap<String, String>,
    fixed: BTreeMap<&'static str, String>,
    sets: Vec<String>,
    /// The default files that are not written yet.
    unwritten: BTreeMap<&'static str, String>,
}

pub(super) fn quoted(text: impl ToString) -> String {
    toml::Value::String(text.to_string()).to_string()
}

impl Settings {
    pub(super) fn new(args: &MachineArgs, directory: &NodeDirectory) -> Self {
        let (defaults, fixed, unwritten) = Default::default();
        let mut settings = Self { defaults, fixed, sets: args.sets.clone(), unwritten };
        settings.set_default("node.data_dir", quoted(directory.join(directory::DATA).display()));
        for (name, file) in [("tls.ca", directory::CA), ("tls.cert", directory::CERT), ("tls.key", directory::KEY)] {
            settings.fix_path(name, &directory.join(file));
        }
        if let Some(name) = &args.name {
            settings.fix("node.name", quoted(name));
        }
        settings
    }

    pub(super) fn set_default(&mut self, name: &str, value: String) {
        self.defaults.insert(name.to_owned(), value);
    }

    pub(super) fn fix(&mut self, name: &'static str, value: String) {
        self.set_default(name, value.clone());
        self.fixed.insert(name, value);
    }

    /// Gives a setting the default of a file that the command will write.
    pub(super) fn set_default_path(&mut self, name: &'static str, path: &Path) {
        self.set_default(name, quoted(path.display()));
        self.unwritten.insert(name, quoted(path.display()));
    }

    /// Fixes a setting at its default, and leaves it out of the file.
    pub(super) fn fix_default(&mut self, name: &'static str, value: String) {
        self.fixed.insert(name, value);
    }

    pub(super) fn fix_path(&mut self, name: &'static str, path: &Path) {
        self.fix(name, quoted(path.display()));
    }

    /// Adds `transport.advertise`, and returns its effective value.
    pub(super) fn advertise(&mut self, address: &OwnAddress) -> Result<String, Failure> {
        let config = self.load()?;
        let advertise = config.transport.advertise.unwrap_or_else(|| address.with_port(config.transport.listen.port()));
        self.set_default("transport.advertise", quoted(&advertise));
        Ok(advertise)
    }

    pub(super) fn load(&self) -> Result<Config, Failure> {
        let variable = |name: &str| format!("MESHWORK_{}", name.replace('.', "__").to_ascii_uppercase());
        let defaults = self.defaults.iter().filter(|(name, _)| std::env::var_os(variable(name)).is_none());
        let sets: Vec<_> = defaults.map(|(name, value)| format!("{name}={value}")).chain(self.sets.clone()).collect();
        let config = Config::load(None, environment(), &sets).map_err(Failure::usage)?;
        for setting in config.show() {
            if let Some(fixed) = self.fixed.get(setting.name).filter(|fixed| **fixed != setting.value) {
                return Err(Failure::usage(format!("{}: {} must be {fixed} here", setting.origin, setting.name))
                    .next("leave that setting out"));
            }
        }
        Ok(config)
    }

    /// As `load`, and fails if the node could not start for another reason than its unwritten files.
    pub(super) fn checked(&self) -> Result<Config, Failure> {
        let config = self.load()?;
        let shown = config.show();
        let is_unwritten = |name| shown.iter().any(|it| it.name == name && self.unwritten.get(name) == Some(&it.value));
        let problems =
            config.check().into_iter().filter(|it| !self.fixed.contains_key(it.name) && !is_unwritten(it.name));
        let problems: Vec<_> = problems.map(|problem| format!("{}: {}", problem.name, problem.what)).collect();
        if !problems.is_empty() {
            return Err(Failure::usage(problems.join("\n")).next("correct that, or give another value with --set"));
        }
        check_ports(&config)?;
        Ok(config)
    }
}

fn check_ports(config: &Config) -> Result<(), Failure> {
    let listen = config.transport.listen;
    if listen.port() == 0 {
        return Err(Failure::usage("transport.listen has the port 0, which changes at each start").next("name a port"));
    }
    let failed = |setting: &str, protocol: &str, address: SocketAddr, error: std::io::Error| {
        Failure::new(Exit::Failed, format!("cannot listen at {protocol} {address}: {error}"))
            .next(format!("stop the program that uses it, or give --set {setting}={}:PORT", address.ip()))
    };
    for address in (0..config.node.shards).map(|shard| SocketAddr::new(listen.ip(), listen.port() + shard)) {
        UdpSocket::bind(address).map_err(|error| failed("transport.listen", "UDP", address, error))?;
    }
    let issuer = config.issuer_dir.as_ref().map(|_| listen);
    // The listeners stay open until the end, so that two settings cannot name one port.
    let mut listeners = Vec::new();
    for (setting, address) in
        [("transport.listen", issuer), ("resp.listen", config.resp.listen), ("http.listen", config.http)]
    {
        let Some(address) = address else { continue };
        listeners
            .push(meshwork_transport::listen_tcp(address).map_err(|error| failed(setting, "TCP", address, error))?);
    }
    Ok(())
}

/// The host names and addresses for the node's certificate.
pub(super) fn hosts(args: &MachineArgs, address: &OwnAddress, config: &Config) -> Vec<String> {
    let machine = rustix::system::uname().nodename().to_str().ok().and_then(|name| super::address::host(name).ok());
    let advertised =
        config.transport.advertise.as_ref().and_then(|it| super::address::host(it.rsplit_once(':')?.0).ok());
    let mut hosts = vec![address.host.clone(), address.ip.to_string(), "localhost".to_owned(), "127.0.0.1".to_owned()];
    hosts.extend([machine, advertised, config.resp.hostname.clone()].into_iter().flatten().chain(args.host.clone()));
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// The configuration file. Relative paths become absolute, so that the node starts from any directory.
pub(super) fn render(config: &Config) -> String {
    let mut text = "# A meshwork node. `meshwork config init` prints all settings with their meaning.\n".to_owned();
    let mut open_section = "";
    for (name, mut value) in given_settings(config) {
        if ["node.data_dir", "tier.dir", "encryption.keys", "http.tokens"].contains(&name)
            && let Ok(toml::Value::String(path)) = value.parse()
            && let Ok(path) = std::path::absolute(path)
        {
            value = quoted(path.display());
        }
        let (section, key) = name.split_once('.').expect("each setting has a section");
        if std::mem::replace(&mut open_section, section) != section {
            let _ = write!(text, "\n[{section}]\n");
        }
        let _ = writeln!(text, "{key} = {value}");
    }
    text
}
