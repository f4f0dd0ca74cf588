//! Files to import: what is read is exported in every format, and read as the same.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../flotilla/src/kv/import/ahead.rs"]
mod ahead;
#[path = "../../../flotilla/src/kv/import/columns.rs"]
mod columns;
#[path = "../../../flotilla/src/kv/import/fault.rs"]
mod fault;
#[path = "../../../flotilla/src/kv/format.rs"]
mod format;
#[path = "../../../flotilla/src/kv/import/hostile.rs"]
mod hostile;
#[path = "../../../flotilla/src/kv/import/lines.rs"]
mod lines;
#[path = "../../../flotilla/src/kv/import/options.rs"]
mod options;
#[expect(dead_code, reason = "what the command says of them")]
#[path = "../../../flotilla/src/kv/import/records.rs"]
mod records;
#[path = "../../../flotilla/src/kv/export/render.rs"]
mod render;
#[path = "../../../flotilla/src/kv/import/rows.rs"]
mod rows;
#[path = "../../../flotilla/src/kv/import/table.rs"]
mod table;
#[path = "../../../flotilla/src/kv/import/text.rs"]
mod text;

fuzz::target!(hostile::check_round_trip);
