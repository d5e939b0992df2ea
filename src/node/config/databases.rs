//! The durable database 0 of `resp.durable` and `cluster.default_durable`, and the settings that a `[[namespace]]`
//! table leaves to the mesh.

use super::Config;
use meshwork_core::{
    limits::VALUE_BYTES_DEFAULT,
    namespace::{Ack, Eviction, Namespace, NamespaceTable, SendMode},
};

/// The namespace of database 0 with `resp.durable`.
pub(crate) const DURABLE_DATABASE: &str = "db0";

impl Config {
    /// Maps database 0 if `resp.durable` is set. An error names the setting that contradicts it.
    pub(super) fn apply_durable(&mut self) -> Result<(), &'static str> {
        if !self.resp.durable {
            return Ok(());
        }
        if self.node.data_dir.is_none() {
            return Err("this node has no disk: set node.data_dir");
        }
        if self.namespaces.iter().any(|it| it.name == DURABLE_DATABASE && !it.ack.is_durable()) {
            return Err("the table of the namespace db0 keeps it in memory: give it ack = \"log\"");
        }
        match self.resp.databases.first().map(String::as_str) {
            None => self.resp.databases.push(DURABLE_DATABASE.to_owned()),
            Some(DURABLE_DATABASE) => {}
            Some(_) => return Err("resp.databases maps database 0 to another namespace: put db0 first in that list"),
        }
        if self.durable_database().is_some() {
            self.without_value_max.push(DURABLE_DATABASE.to_owned());
        }
        Ok(())
    }

    /// The configuration with which this node founds a mesh. `cluster.default_durable` yields to every setting that
    /// describes another database 0.
    pub(crate) fn for_founding(&self) -> Self {
        let mut founder = self.clone();
        founder.resp.durable = true;
        let is_cache =
            self.cluster.default_eviction == Eviction::On || self.namespaces.iter().any(|it| it.name == "default");
        let is_durable = self.cluster.default_durable && !is_cache && founder.apply_durable().is_ok();
        if is_durable { founder } else { self.clone() }
    }

    /// Whether database 0 is a durable `db0`, by `resp.durable` or by a table as the chart writes it.
    pub(crate) fn has_durable_database(&self) -> bool {
        let has_table = self.namespaces.iter().any(|it| it.name == DURABLE_DATABASE && it.ack.is_durable());
        self.resp.durable || has_table && self.resp.databases.first().is_some_and(|name| name == DURABLE_DATABASE)
    }

    /// The namespace that `resp.durable` asks for, unless a table describes it.
    pub(crate) fn durable_database(&self) -> Option<Namespace> {
        let (n, has_table) = (self.cluster.n, self.namespaces.iter().any(|it| it.name == DURABLE_DATABASE));
        let (r, w, usual) = (n / 2 + 1, n / 2 + 1, Namespace::new(DURABLE_DATABASE));
        (self.resp.durable && !has_table).then_some(Namespace {
            n,
            r,
            w,
            ack: Ack::Log,
            eviction: Eviction::None,
            ..usual
        })
    }

    /// The eviction policy that `default` gets if this node founds the mesh.
    pub(crate) fn founding_eviction(&self) -> Eviction {
        let table = self.namespaces.iter().find(|it| it.name == "default" && !self.takes_usual_eviction(it));
        table.map_or(self.cluster.default_eviction, |it| it.eviction)
    }

    /// Whether neither the table of a namespace nor a program has chosen its policy.
    fn takes_usual_eviction(&self, namespace: &Namespace) -> bool {
        let is_plain = namespace.eviction == Eviction::On && namespace.send == SendMode::Values;
        is_plain && self.without_eviction.contains(&namespace.name)
    }

    /// A configured namespace with the mesh's `value_max` and eviction policy, unless its table or a program has set
    /// them. `known` has the mesh's namespaces.
    pub(crate) fn with_defaults(&self, namespace: Namespace, value_max: u32, known: &NamespaceTable) -> Namespace {
        let namespace = match self.takes_usual_eviction(&namespace) {
            true => namespace.with_usual_eviction(known.iter().map(|(_, it)| it)),
            false => namespace,
        };
        let is_unset = namespace.value_max == VALUE_BYTES_DEFAULT && self.without_value_max.contains(&namespace.name);
        if is_unset { Namespace { value_max, ..namespace } } else { namespace }
    }
}
