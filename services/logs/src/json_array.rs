//! Walks through a JSON array without collecting it: a list of tiny elements would take eight times the memory of their text.

use serde_json::Deserializer;
use serde_json::value::RawValue;

/// The elements of `value`; `None` unless it is an array.
pub(crate) fn array_elements(value: &RawValue) -> Option<impl Iterator<Item = &RawValue> + Clone> {
    let mut rest = value.get().strip_prefix('[')?;
    Some(std::iter::from_fn(move || {
        let mut values = Deserializer::from_str(rest).into_iter();
        // The array is valid, so only an empty one fails here.
        let element = values.next()?.ok()?;
        rest = rest[values.byte_offset()..].trim_start().strip_prefix(',').unwrap_or_default();
        Some(element)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every kind of element is found, with or without white space.
    #[test]
    fn elements_are_those_of_a_list() {
        for json in ["[]", "[ ]", "[1]", r#"[1,null , "],",[[],2],{"a":[1,2]},true ]"#, "{}", "7"] {
            let expected = serde_json::from_str::<Vec<&RawValue>>(json).ok();
            let found = array_elements(serde_json::from_str(json).unwrap()).map(Vec::from_iter);
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    }
}
