//! JSON schemas for the types of `meshwork-core` that the HTTP API returns.
//!
//! The core does not depend on `schemars`, so `core_schemas.json` describes these types. An end-to-end test compares
//! them with real responses. All other schemas are derived from their types.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;
use std::borrow::Cow;

const SCHEMAS: &str = include_str!("core_schemas.json");

/// Declares a type for each schema in the file. The brackets list the targets of its `$ref`s.
macro_rules! schemas {
    ($($name:ident [$($referred:ident),*]),+ $(,)?) => {$(
        pub(crate) enum $name {}

        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                read(stringify!($name), generator, &[$(SchemaGenerator::subschema_for::<$referred>),*])
            }
        }
    )+};
}

schemas!(Layout[], Owners[Layout], Plan[Layout], Settings[], Namespace[Settings], Member[], Features[]);

/// Returns the schema `name`, and adds the schemas that it refers to to the generator.
fn read(name: &str, generator: &mut SchemaGenerator, referred: &[fn(&mut SchemaGenerator) -> Schema]) -> Schema {
    for add in referred {
        add(generator);
    }
    let mut all: Value = serde_json::from_str(SCHEMAS).expect("a test reads the file");
    all[name].take().try_into().expect("a test reads each schema")
}
