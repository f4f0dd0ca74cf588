//! Runs the target that `FUZZ_TARGET` names at compile time under libFuzzer. A program with all targets would be slow: libFuzzer
//! scans the counters of all linked code after each input.
#![no_main]

const TARGET: fuzz::Target = fuzz::Target::named(env!("FUZZ_TARGET"));

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET.check(input));
