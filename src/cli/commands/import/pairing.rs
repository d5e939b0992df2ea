//! Chooses the databases of a command and the namespace of each, so that Redis clients find keys under the same number.

use super::filter::KeyFilter;
use crate::args::ClientArgs;
use crate::connect;
use crate::error::Failure;
use meshwork_admin::manage::{mesh_settings, namespaces};
use meshwork_client::{Mesh, NamespaceSettings};
use meshwork_core::mesh_settings::usual_namespace;
use std::collections::BTreeMap;

/// The databases that the user asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The user named this database, and so chose to leave the others.
    Named(u32),
    /// The user named only a namespace. It takes database 0, and no other database may have keys.
    First,
    /// All databases that the source uses.
    Used,
    /// `--all-databases`: also the databases that only the mesh uses.
    All,
}

impl Scope {
    pub(super) fn of(database: Option<u32>, has_namespace: bool, has_all: bool) -> Result<Self, Failure> {
        Ok(match database {
            Some(database @ 1..) if has_all => {
                let what = format!("the command names database {database}, but --all-databases copies all");
                return Err(Failure::usage(what).next("remove one of them"));
            }
            _ if has_all => Self::All,
            Some(database) => Self::Named(database),
            None if has_namespace => Self::First,
            None => Self::Used,
        })
    }

    /// The only database; `None` if there may be several.
    pub(super) fn database(self) -> Option<u32> {
        match self {
            Self::Named(database) => Some(database),
            Self::First => Some(0),
            Self::Used | Self::All => None,
        }
    }
}

/// The namespaces of the mesh, and the one that Redis clients find under each database number.
pub(super) struct DatabaseMap {
    names: Vec<String>,
    pub(super) namespaces: Vec<NamespaceSettings>,
}

impl DatabaseMap {
    pub(super) async fn of(mesh: &Mesh) -> Result<Self, Failure> {
        let report = mesh_settings::read(mesh).await?;
        let names = report.settings.databases(&report.configured_databases);
        Ok(Self { names, namespaces: namespaces::all(mesh).await? })
    }

    /// `None`: clients cannot select the database.
    pub(super) fn get(&self, database: u32) -> Option<&str> {
        self.names.get(database as usize).map(String::as_str)
    }

    pub(super) fn is_database(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name)
    }

    pub(super) fn find(&self, name: &str) -> Option<&NamespaceSettings> {
        self.namespaces.iter().find(|settings| settings.name == name)
    }

    /// The settings of a namespace that must exist.
    pub(super) fn require(&self, name: &str) -> Result<&NamespaceSettings, Failure> {
        self.find(name).ok_or_else(|| namespaces::missing(name).into())
    }
}

/// The keys and the namespaces that a command works on.
pub(super) struct Pairing {
    pub(super) filter: KeyFilter,
    pub(super) scope: Scope,
    /// `--namespace`: the namespace of the only database, or else that of database 0.
    pub(super) namespace: Option<String>,
}

/// Connects, and waits until the mesh knows its map of databases.
pub(super) async fn connect(client: &ClientArgs) -> Result<Mesh, Failure> {
    let mesh = connect::connect(client).await?;
    connect::namespace_name(&mesh, None, client).await?;
    Ok(mesh)
}

impl Pairing {
    /// The namespace that the user gave for a database.
    pub(super) fn given(&self, database: u32) -> Option<&str> {
        self.namespace.as_deref().filter(|_| database == self.scope.database().unwrap_or(0))
    }

    /// Whether the user named a database or a pattern, and so chose to leave the rest.
    pub(super) fn is_partial(&self) -> bool {
        matches!(self.scope, Scope::Named(_)) || self.filter.pattern.is_some()
    }

    /// The name of a database's namespace, which may not exist yet.
    pub(super) fn namespace_of(&self, map: &DatabaseMap, database: u32) -> Result<String, Failure> {
        let name_of =
            |number| self.given(number).or(map.get(number)).map_or_else(|| usual_namespace(number), str::to_owned);
        let name = name_of(database);
        if self.scope.database().is_some() && self.given(database).is_some() {
            return Ok(name);
        }
        // Of two databases with one namespace, the lower one keeps it.
        let mut others = 0..database.min(map.names.len() as u32);
        match others.find(|other| name_of(*other) == name) {
            None => Ok(name),
            Some(other) => {
                let what = format!("databases {other} and {database} would both use the namespace {name}");
                Err(Failure::usage(what).next("give --namespace another name, or correct `meshwork database list`"))
            }
        }
    }

    /// The databases of the mesh that have a namespace.
    pub(super) fn existing<'m>(&self, map: &'m DatabaseMap) -> BTreeMap<u32, &'m NamespaceSettings> {
        let settings = |number| Some((number, map.find(&self.namespace_of(map, number).ok()?)?));
        (0..map.names.len() as u32).filter_map(settings).collect()
    }
}
