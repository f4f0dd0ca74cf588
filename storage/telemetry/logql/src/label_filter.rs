//! The stage that tests an entry's labels, such as `status >= 500 or duration > 1s and method="GET"`.

use crate::entry::Entry;
use crate::units::Unit;
use service_series::Matcher;
use std::cmp::Ordering;

#[derive(Debug)]
pub(crate) enum LabelFilter {
    Text(Matcher),
    Quantity { name: String, unit: Unit, accepted: &'static [Ordering], bound: f64 },
    All(Vec<LabelFilter>),
    Any(Vec<LabelFilter>),
}

impl LabelFilter {
    /// An entry whose label is not of the unit passes, and gets an error.
    pub(crate) fn passes(&self, entry: &mut Entry<'_>) -> bool {
        match self {
            Self::Text(matcher) => matcher.matches_value(entry.get(matcher.name())),
            Self::All(filters) => filters.iter().all(|filter| filter.passes(entry)),
            Self::Any(filters) => filters.iter().any(|filter| filter.passes(entry)),
            Self::Quantity { name, unit, accepted, bound } => {
                match entry.find(name).map(|label| unit.parse(&label.value)) {
                    None => false,
                    Some(Ok(value)) => {
                        value.partial_cmp(bound).is_some_and(|order| accepted.contains(&order))
                    }
                    Some(Err(why)) => {
                        entry.fail("LabelFilterErr", why);
                        true
                    }
                }
            }
        }
    }
}
