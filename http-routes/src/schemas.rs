//! The JSON schemas of `/openapi.json`, in the subset that client generators agree on.
//!
//! Every struct is a named schema, so that it becomes a named class. Request types are flat objects: generators turn `oneOf` and
//! `const` into code that is unusable or does not compile, so a description says which members go together.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

/// Where the document has its named schemas.
pub(crate) const PATH: &str = "/components/schemas";

/// Rust types for the wire have this suffix; their schemas do not.
const TYPE_SUFFIX: &str = "Json";

/// Who writes the JSON that a schema describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchemaDirection {
    Request,
    Response,
}

/// The named schemas of the document.
#[derive(Debug, Default)]
pub(crate) struct Schemas {
    pub(crate) named: Map<String, Value>,
    /// The service whose types are being added; empty for the node.
    pub(crate) service: &'static str,
}

impl Schemas {
    /// Adds the schemas of `T` and of the types in it, and returns a reference to the first.
    pub(crate) fn refer<T: JsonSchema>(&mut self, direction: SchemaDirection) -> Value {
        let settings =
            SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = PATH.into());
        let mut generator = match direction {
            SchemaDirection::Request => settings.for_deserialize().into_generator(),
            SchemaDirection::Response => settings.for_serialize().into_generator(),
        };
        let reference = generator.subschema_for::<T>().to_value();
        for (name, schema) in generator.take_definitions(true) {
            let (name, schema) = (self.name(&name, direction), self.finish(schema, direction));
            debug_assert!(
                self.named.get(&name).is_none_or(|known| *known == schema),
                "two schemas are named {name}"
            );
            self.named.insert(name, schema);
        }
        self.finish(reference, direction)
    }

    /// The schema of `T` without references.
    pub(crate) fn inline<T: JsonSchema>() -> Value {
        let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
        settings.for_deserialize().into_generator().subschema_for::<T>().to_value()
    }

    /// The name of a type's schema. Services choose their names independently, and may use one type in both directions.
    fn name(&self, type_name: &str, direction: SchemaDirection) -> String {
        let name = type_name.strip_suffix(TYPE_SUFFIX).unwrap_or(type_name);
        let Some((initial, rest)) = self.service.split_at_checked(1) else { return name.to_owned() };
        let suffix = if direction == SchemaDirection::Request { "Input" } else { "" };
        format!("{}{rest}{name}{suffix}", initial.to_uppercase())
    }

    fn finish(&self, mut schema: Value, direction: SchemaDirection) -> Value {
        self.rename_references(&mut schema, direction);
        portable(schema, direction)
    }

    fn rename_references(&self, value: &mut Value, direction: SchemaDirection) {
        match value {
            Value::Array(values) => {
                values.iter_mut().for_each(|value| self.rename_references(value, direction))
            }
            Value::Object(members) => {
                if let Some(Value::String(target)) = members.get_mut("$ref") {
                    let type_name = target.rsplit('/').next().unwrap_or_default();
                    *target = format!("#{PATH}/{}", self.name(type_name, direction));
                }
                members.values_mut().for_each(|value| self.rename_references(value, direction));
            }
            _ => {}
        }
    }
}

/// Rewrites `schema` and the schemas in it for generators.
pub(crate) fn portable(mut schema: Value, direction: SchemaDirection) -> Value {
    rewrite(&mut schema, direction);
    schema
}

fn rewrite(schema: &mut Value, direction: SchemaDirection) {
    match schema {
        Value::Array(schemas) => schemas.iter_mut().for_each(|schema| rewrite(schema, direction)),
        Value::Object(keywords) => {
            for (keyword, value) in &mut *keywords {
                match (keyword.as_str(), value) {
                    // Its keys are field names, not keywords.
                    ("properties", Value::Object(fields)) => {
                        fields.values_mut().for_each(|field| rewrite(field, direction));
                    }
                    ("description", Value::String(text)) => *text = text.replace('\n', " "),
                    (_, value) => rewrite(value, direction),
                }
            }
            widen_integer(keywords, direction);
            describe_default(keywords, direction);
            tuple_as_array(keywords);
            constants_as_enum(keywords);
        }
        _ => {}
    }
}

/// Without `int64`, Go and Java clients use 32 bits, which hold neither a lease nor a timestamp.
fn widen_integer(keywords: &mut Map<String, Value>, direction: SchemaDirection) {
    let is_integer = match keywords.get("type") {
        Some(Value::Array(types)) => types.iter().any(|kind| kind == "integer"),
        kind => kind.is_some_and(|kind| kind == "integer"),
    };
    if !is_integer {
        return;
    }
    if keywords.insert("format".into(), "int64".into()).is_some_and(|format| format == "uint32") {
        keywords.entry("maximum").or_insert(u32::MAX.into());
    }
    if direction == SchemaDirection::Response {
        keywords.remove("minimum");
    }
    if direction == SchemaDirection::Response || !keywords.get("maximum").is_some_and(Value::is_i64) {
        keywords.remove("maximum");
    }
}

/// Moves `default` into the description. openapi-typescript makes a field with a default required, and openapi-python-client
/// sends the default, which overrides the node's own setting.
fn describe_default(keywords: &mut Map<String, Value>, direction: SchemaDirection) {
    let default = keywords.remove("default").filter(|default| !default.is_null());
    if let Some(default) = default.filter(|_| direction == SchemaDirection::Request) {
        let description = keywords.get("description").and_then(Value::as_str).unwrap_or_default();
        let description = format!("{description} Default: {default}.");
        keywords.insert("description".into(), description.trim_start().into());
    }
}

/// A tuple of one type becomes an array of fixed length.
fn tuple_as_array(keywords: &mut Map<String, Value>) {
    if let Some(Value::Array(items)) = keywords.get("prefixItems")
        && let [first, rest @ ..] = &items[..]
        && rest.iter().all(|item| item == first)
    {
        let first = first.clone();
        keywords.remove("prefixItems");
        keywords.insert("items".into(), first);
    }
}

/// A choice of documented strings becomes a plain `enum`.
fn constants_as_enum(keywords: &mut Map<String, Value>) {
    if let Some(Value::Array(choices)) = keywords.get("oneOf")
        && let Some(words) = choices.iter().map(|word| word.get("const").cloned()).collect::<Option<Vec<_>>>()
    {
        keywords.remove("oneOf");
        keywords.insert("type".into(), "string".into());
        keywords.insert("enum".into(), words.into());
    }
}
