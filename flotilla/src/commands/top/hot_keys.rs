//! Combines the nodes' hottest keys, and formats them.

use common::sort::SortIndirect;
use kvserver::service::HotKeyJson;
use service_cli::escape::escape_line;
use service_cli::terminal::format_table;

const KEYS_SHOWN: usize = 10;

/// The cluster's hottest keys, in descending order. Keys without a name cannot be told apart, so their rates are not added up.
pub(super) fn merge_hot_keys(of_nodes: impl IntoIterator<Item = HotKeyJson>) -> Vec<HotKeyJson> {
    let mut keys: Vec<HotKeyJson> = Vec::new();
    for next in of_nodes {
        match keys.iter_mut().find(|known| {
            known.key.is_some()
                && (known.shard, &known.space, &known.key) == (next.shard, &next.space, &next.key)
        }) {
            Some(known) => {
                known.reads_per_second += next.reads_per_second;
                known.writes_per_second += next.writes_per_second;
            }
            None => keys.push(next),
        }
    }
    keys.sort_indirect_by(|one, other| other.operations_per_second().total_cmp(&one.operations_per_second()));
    keys.truncate(KEYS_SHOWN);
    keys
}

pub(super) fn hot_keys_table(keys: &[HotKeyJson]) -> String {
    let row = |hot: &HotKeyJson| {
        let name = hot.key.as_ref().map_or("(hidden from this token)".to_owned(), |key| {
            escape_line(access::display_key(key.as_bytes()))
        });
        let [reads, writes] = [hot.reads_per_second, hot.writes_per_second].map(|rate| format!("{rate:.0}"));
        vec![name, hot.space.clone(), hot.shard.to_string(), reads, writes]
    };
    format_table(&["HOTTEST KEY", "SPACE", "SHARD", "READS/S", "WRITES/S"], keys.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key that several nodes serve has one row, and no name controls the terminal.
    #[test]
    fn rates_of_one_key_add_up() {
        let keys = merge_hot_keys(
            [(None, 5.0), (Some("a\x1b"), 3.0), (None, 1.0), (Some("a\x1b"), 4.0)].map(|(key, rate)| {
                let mut hot = HotKeyJson::default();
                (hot.key, hot.reads_per_second) = (key.map(str::to_owned), rate);
                hot
            }),
        );
        assert_eq!(Vec::from_iter(keys.iter().map(HotKeyJson::operations_per_second)), [7.0, 5.0, 1.0]);
        assert!(!hot_keys_table(&keys).contains('\x1b'));
    }
}
