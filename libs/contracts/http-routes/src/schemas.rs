//! The JSON schemas of `/openapi.json`, in the subset that client generators agree on.
//!
//! Every struct is a named schema, so that it becomes a named class. Request types are flat objects: generators turn `oneOf` and
//! `const` into code that is unusable or does not compile, so a description says which members go together.

use schemars::generate::SchemaSettings;
use schemars::transform::ReplaceBoolSchemas;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// Where the document has its named schemas.
pub(crate) const PATH: &str = "/components/schemas";

/// Rust types for the wire have this suffix; their schemas do not.
const TYPE_SUFFIX: &str = "Json";

/// Whether a schema describes a request or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SchemaDirection {
    Request,
    Response,
}

/// The named schemas of the document.
#[derive(Debug, Default)]
pub(crate) struct SchemaRegistry {
    pub(crate) named: Map<String, Value>,
    /// The service whose types are being added; empty for the node.
    pub(crate) service: &'static str,
}

impl SchemaRegistry {
    /// Adds the schemas of `T` and of the types in it, and returns a reference to the first.
    pub(crate) fn register_schema<T: JsonSchema>(&mut self, direction: SchemaDirection) -> Value {
        self.register_generated_schema(SchemaGenerator::subschema_for::<T>, direction)
    }

    fn register_generated_schema(
        &mut self,
        generate: fn(&mut SchemaGenerator) -> Schema,
        direction: SchemaDirection,
    ) -> Value {
        // Generators expect `{}` for any value, not `true`.
        let mut any_as_object = ReplaceBoolSchemas::default();
        any_as_object.skip_additional_properties = true;
        let settings = SchemaSettings::draft2020_12()
            .with(|settings| settings.definitions_path = PATH.into())
            .with_transform(any_as_object);
        let mut generator = match direction {
            SchemaDirection::Request => settings.for_deserialize().into_generator(),
            SchemaDirection::Response => settings.for_serialize().into_generator(),
        };
        let reference = generate(&mut generator).to_value();
        for (name, schema) in generator.take_definitions(true) {
            let (name, schema) =
                (self.schema_name(&name, direction), self.finalize_schema(schema, direction));
            debug_assert!(
                self.named.get(&name).is_none_or(|known| *known == schema),
                "two schemas are named {name}"
            );
            self.named.insert(name, schema);
        }
        self.finalize_schema(reference, direction)
    }

    /// The schema of `T` without references.
    pub(crate) fn inline_schema<T: JsonSchema>() -> Value {
        inlining_generator().subschema_for::<T>().to_value()
    }

    /// The name of a type's schema. Services choose their names independently, and may use one type in both directions.
    fn schema_name(&self, type_name: &str, direction: SchemaDirection) -> String {
        let name = type_name.strip_suffix(TYPE_SUFFIX).unwrap_or(type_name);
        let Some((initial, rest)) = self.service.split_at_checked(1) else { return name.to_owned() };
        let suffix = if direction == SchemaDirection::Request { "Input" } else { "" };
        format!("{}{rest}{name}{suffix}", initial.to_uppercase())
    }

    fn finalize_schema(&self, mut schema: Value, direction: SchemaDirection) -> Value {
        self.rename_references(&mut schema, direction);
        adapt_for_generators(schema, direction)
    }

    fn rename_references(&self, value: &mut Value, direction: SchemaDirection) {
        match value {
            Value::Array(values) => {
                values.iter_mut().for_each(|value| self.rename_references(value, direction))
            }
            Value::Object(members) => {
                if let Some(Value::String(target)) = members.get_mut("$ref") {
                    let type_name = target.rsplit('/').next().unwrap_or_default();
                    *target = format!("#{PATH}/{}", self.schema_name(type_name, direction));
                }
                members.values_mut().for_each(|value| self.rename_references(value, direction));
            }
            _ => {}
        }
    }
}

fn inlining_generator() -> SchemaGenerator {
    let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    settings.for_deserialize().into_generator()
}

/// Rewrites `schema` and the schemas in it for generators.
pub(crate) fn adapt_for_generators(mut schema: Value, direction: SchemaDirection) -> Value {
    rewrite_schema(&mut schema, direction);
    schema
}

/// The schema of `T` from that of `Option<T>`: a parameter may be missing, but is never null.
pub(crate) fn without_null(mut schema: Value) -> Value {
    if let Some([inner, _]) = schema["anyOf"].as_array().map(Vec::as_slice) {
        let mut inner = inner.clone();
        inner["description"] = json!(schema["description"].as_str().unwrap_or_default());
        return inner;
    }
    if let Some([kind, _]) = schema["type"].as_array().map(Vec::as_slice) {
        schema["type"] = kind.clone();
    }
    if let Some(Value::Array(words)) = schema.get_mut("enum") {
        words.retain(|word| !word.is_null());
    }
    schema
}

fn rewrite_schema(schema: &mut Value, direction: SchemaDirection) {
    match schema {
        Value::Array(schemas) => schemas.iter_mut().for_each(|schema| rewrite_schema(schema, direction)),
        Value::Object(keywords) => {
            for (keyword, value) in &mut *keywords {
                match (keyword.as_str(), value) {
                    // Its keys are field names, not keywords.
                    ("properties", Value::Object(fields)) => {
                        fields.values_mut().for_each(|field| rewrite_schema(field, direction));
                    }
                    // Generators expect `{}` for any value.
                    ("items", any @ Value::Bool(true)) => *any = json!({}),
                    ("description", Value::String(text)) => *text = text.replace('\n', " "),
                    (_, value) => rewrite_schema(value, direction),
                }
            }
            widen_to_int64(keywords, direction);
            move_default_to_description(keywords, direction);
            tuple_as_array(keywords);
            constants_as_enum(keywords);
            flatten_variants(keywords);
            // A later release may add fields to a response.
            if direction == SchemaDirection::Response
                && keywords.get("additionalProperties") == Some(&json!(false))
            {
                keywords.remove("additionalProperties");
            }
        }
        _ => {}
    }
}

/// Without `int64`, Go and Java clients use 32 bits, which hold neither a lease nor a timestamp.
fn widen_to_int64(keywords: &mut Map<String, Value>, direction: SchemaDirection) {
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
fn move_default_to_description(keywords: &mut Map<String, Value>, direction: SchemaDirection) {
    let default = keywords.remove("default").filter(|default| !default.is_null());
    if let Some(default) = default.filter(|_| direction == SchemaDirection::Request) {
        let description = keywords.get("description").and_then(Value::as_str).unwrap_or_default();
        let description = format!("{description} Default: {default}.");
        keywords.insert("description".into(), description.trim_start().into());
    }
}

/// A tuple becomes an array of fixed length, whose items have no type if theirs differ.
fn tuple_as_array(keywords: &mut Map<String, Value>) {
    if let Some(Value::Array(mut items)) = keywords.remove("prefixItems") {
        items.dedup();
        keywords.insert("items".into(), if items.len() == 1 { items.remove(0) } else { json!({}) });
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

/// An enum whose variants are objects becomes one object with the fields of all, and any other enum a value without a type. The
/// description lists the variants.
fn flatten_variants(keywords: &mut Map<String, Value>) {
    let is_optional = keywords.get("anyOf").is_some_and(|choices| choices[1]["type"] == "null");
    let keyword = if keywords.contains_key("oneOf") || is_optional { "oneOf" } else { "anyOf" };
    let Some(Value::Array(variants)) = keywords.remove(keyword) else { return };
    let forms: Vec<String> = variants.iter().map(summarize_variant).collect();
    let description = keywords.get("description").and_then(Value::as_str).unwrap_or_default();
    let description = format!("{description} One of: {}.", forms.join("; "));
    keywords.insert("description".into(), description.trim_start().into());
    if variants.iter().any(|variant| variant.get("properties").is_none()) {
        return;
    }
    keywords.insert("type".into(), "object".into());
    let fields = keywords.entry("properties").or_insert(json!({}));
    for (name, field) in variants.iter().filter_map(|variant| variant["properties"].as_object()).flatten() {
        fields[name] = match field.get("const") {
            Some(tag) => {
                let earlier = fields[name]["enum"].as_array().into_iter().flatten();
                json!({"type": "string", "enum": earlier.chain([tag]).collect::<Vec<_>>()})
            }
            None => field.clone(),
        };
    }
}

/// A variant in short, such as `"words"` or `{state: "failed", failure}`.
fn summarize_variant(variant: &Value) -> String {
    let Some(fields) = variant["properties"].as_object() else {
        return variant
            .get("const")
            .or(variant.get("enum"))
            .map_or_else(|| variant["type"].as_str().unwrap_or("object").to_owned(), Value::to_string);
    };
    let form = |(name, field): (&String, &Value)| {
        field.get("const").map_or(name.clone(), |tag| format!("{name}: {tag}"))
    };
    format!("{{{}}}", fields.iter().map(form).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An enum with fields becomes one object, and a mixed one any value; both list their variants.
    #[test]
    fn enums_are_flattened() {
        let tagged = json!({"oneOf": [
            {"properties": {"state": {"const": "waiting"}}},
            {"properties": {"state": {"const": "failed"}, "why": {"type": "string"}}},
        ]});
        let flat = json!({
            "type": "object",
            "description": r#"One of: {state: "waiting"}; {state: "failed", why}."#,
            "properties": {"state": {"type": "string", "enum": ["waiting", "failed"]}, "why": {"type": "string"}},
        });
        assert_eq!(adapt_for_generators(tagged, SchemaDirection::Response), flat);
        let mixed = json!({"oneOf": [{"const": "words"}, {"properties": {"grep": {}}}]});
        assert_eq!(
            adapt_for_generators(mixed, SchemaDirection::Request),
            json!({"description": r#"One of: "words"; {grep}."#})
        );
        let optional = json!({"anyOf": [{"$ref": "#/a"}, {"type": "null"}]});
        assert_eq!(adapt_for_generators(optional.clone(), SchemaDirection::Request), optional);
    }
}
