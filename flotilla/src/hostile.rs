//! Fuzz tests: a configuration from any layer is accepted or rejected with a reason, within memory proportional to its size.

#[path = "../../libs/proto/tests/hostile/damage.rs"]
pub(crate) mod damage;
#[path = "../../libs/proto/tests/hostile/memory.rs"]
pub(crate) mod memory;

use crate::config::{Config, ConfigOverrides, list_settings_with_values, load_config, sample_config};
use damage::damaged;
use kvserver::NodeConfig;
use memory::Bound;
use proptest::prelude::*;
use proptest::sample::select;
use service_cli::Failure;
use std::io::Write;

/// Memory bound for loading: a fixed part, mostly the list of fields, and a part per byte for the parsed trees.
const BOUND: Bound = Bound { own: 1 << 20, each: 1 << 10 };

/// Loads a file and asserts that any error names it.
fn load_config_checked(bytes: &[u8]) -> Result<Config, String> {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(bytes).expect("written");
    let path = file.path().display().to_string();
    match BOUND.hold(bytes, || load_config(Some(file.path()), &ConfigOverrides::default())) {
        Ok((config, _)) => Ok(assert_config_valid(config)),
        Err(Failure::Usage(why)) => {
            assert!(why.contains(&path), "{why}");
            Err(why)
        }
        Err(other) => panic!("{other}"),
    }
}

/// Asserts that an accepted configuration validates again and converts to a node's.
fn assert_config_valid(config: Config) -> Config {
    config.validate().expect("it was valid");
    drop(NodeConfig::from(&config));
    config
}

fn sample_configs() -> Vec<Vec<u8>> {
    let members =
        "node = 2\n[members]\n1 = { peer = 'a:1', http = 'a:2' }\n2 = { peer = 'b:1', http = 'b:2' }";
    let joins =
        "node = 4\njoin = ['a:1', '[::1]:2']\npeer_advertise = 'c:1'\nhttp_advertise = 'c:2'\nzone = 'z'";
    let sections = "insecure = true\n[limits]\nkey_bytes_max = 2_048\n[raft]\nheartbeat_interval_ms = 70";
    [&sample_config(), members, joins, sections].map(|text| text.as_bytes().to_vec()).into()
}

/// The samples and an empty file are accepted.
#[test]
fn samples_are_taken() {
    for sample in [vec![], sample_config().into_bytes()].into_iter().chain(sample_configs()) {
        if let Err(why) = load_config_checked(&sample) {
            panic!("{why}: {}", sample.escape_ascii());
        }
    }
}

/// Deep nesting is rejected before the stack overflows, and long input within the memory bound.
#[test]
fn depth_and_length_are_refused() {
    const COUNT: usize = 100_000;
    for text in [
        format!("a = {}", "[".repeat(COUNT)),
        format!("a = {}", "{a=".repeat(COUNT)),
        format!("{}a = 1", "a.".repeat(COUNT)),
        format!("[{}a]", "a.".repeat(COUNT)),
        format!("[[{}a]]", "a.".repeat(COUNT)),
        format!("raft = {{ {}a = 1 }}", "a.".repeat(COUNT)),
        // An unknown name is compared with every known name, which is slow.
        format!("{} = 1", "a".repeat(4_000)),
        format!("join = [{}]", "'h:1',".repeat(COUNT) + "'h'"),
        format!("members = '{}'", "1=h:1/h:2,".repeat(COUNT)),
        "[raft]\n".repeat(COUNT),
        "\u{feff}".repeat(COUNT),
    ] {
        let why = load_config_checked(text.as_bytes()).expect_err("it makes no sense");
        println!("{:.40}… is refused: {:.120}", text, why);
    }
}

/// Boundary values.
fn boundary_number() -> impl Strategy<Value = i64> {
    let bounds =
        [0, 1, 2, 7, 100, 1 << 16, 1 << 20, i64::from(i32::MAX), i64::from(u32::MAX), 1 << 40, i64::MAX];
    select(bounds.iter().flat_map(|bound| [*bound, bound - 1, -bound]).collect::<Vec<_>>())
}

/// The names of all fields that hold a number.
fn numeric_field_names() -> Vec<String> {
    list_settings_with_values(Config::default())
        .into_iter()
        .filter(|field| field.value.is_integer())
        .map(|field| field.path)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    /// Random bytes, damaged samples and random TOML tokens.
    #[test]
    fn any_file_never_panics(
        any in prop::collection::vec(any::<u8>(), 0..200),
        damaged in damaged(sample_configs()),
        words in prop::collection::vec(
            select(vec![
                "[", "]", "{", "}", "=", ".", ",", "\n", "#", "\"", "'", "'''", "\\u", "raft", "members",
                "join", "limits", "node", "cluster", "heartbeat_interval_ms", "1", "-1", "1.5", "nan", "true",
                "1979-05-27", "0xffffffffffffffff", "9223372036854775807", "peer", "http", "\u{feff}", "\r", "ä",
            ]),
            0..30,
        ),
    ) {
        for bytes in [any, damaged, words.concat().into_bytes()] {
            drop(load_config_checked(&bytes));
        }
    }

    /// Any numbers in any fields are accepted or rejected without overflow.
    #[test]
    fn any_numbers_never_overflow(numbers in prop::collection::vec((select(numeric_field_names()), boundary_number()), 1..6)) {
        let lines: Vec<String> = numbers.iter().map(|(field, number)| format!("{field}={number}")).collect();
        match load_config(None, &ConfigOverrides { flags: &lines, ..ConfigOverrides::default() }) {
            Ok((config, _)) => drop(assert_config_valid(config)),
            Err(error) => prop_assert!(matches!(error, Failure::Usage(_)), "{error}"),
        }
    }

    /// Variables and flags with any names and values.
    #[test]
    fn any_variable_or_flag(
        name in select(vec!["NODE", "MEMBERS", "JOIN", "RAFT_LOG_BYTES_KEPT", "INSECURE", "CLUSTER", ""]),
        field in select(vec!["node", "members", "join", "raft.log_bytes_kept", "insecure", "raft", ".", ""]),
        text in prop_oneof![
            select(vec!["", "0", "-1", "true", "1=a:1/a:2", "1=a:1/a:2,", "a:1,b", "h:1", "=", "1e9", "_"])
                .prop_map(str::to_owned),
            any::<String>(),
        ],
        split in select(vec!["=", "", " = ", "=="]),
    ) {
        let variable = (format!("FLOTILLA_{name}"), text.clone());
        let flag = [format!("{field}{split}{text}")];
        let both = ConfigOverrides { environment: vec![variable.clone()], flags: &flag };
        for layers in [ConfigOverrides { environment: vec![variable], flags: &[] }, both] {
            match BOUND.hold(text.as_bytes(), || load_config(None, &layers)) {
                Ok((config, _)) => drop(assert_config_valid(config)),
                Err(error) => prop_assert!(matches!(error, Failure::Usage(_)), "{error}"),
            }
        }
    }
}
