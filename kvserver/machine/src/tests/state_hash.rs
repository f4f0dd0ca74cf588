//! The hash of the state at one index, while commands and eviction go on.

use super::tiering::FakeValueFiles;
use super::*;
use raftstore_machine::StateHash;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The harness checks the hash across this many first commands of each test, while the machine is at most this large.
const CHECKED_COMMANDS: u64 = 40;
const CHECKED_BYTES_MAX: u64 = 16 << 10;

/// Applies a command in the middle of a hash, which must not notice it. So the tests of all kinds of commands check that.
pub(super) fn apply_during_hash(machine: &mut KvMachine, at: ApplyContext, command: &[u8]) -> Bytes {
    let is_cheap = at.index <= CHECKED_COMMANDS && machine.copy_bytes() <= CHECKED_BYTES_MAX;
    if !is_cheap || machine.hash.is_some() || machine.values.file_bytes > 0 {
        return machine.apply(at, command);
    }
    let before = hash_at_rest(machine, None, &FakeValueFiles::default());
    let first = machine.hash_begin(None);
    let answer = machine.apply(at, command);
    let rest = machine.hash_next(u64::MAX);
    machine.hash_end();
    assert!(rest.is_interrupted || first.sum + rest.sum == before, "a command has changed a running hash");
    answer
}

fn sum_of(step: &HashStep, files: &FakeValueFiles) -> StateHash {
    assert!(!step.is_interrupted);
    step.reads.iter().fold(step.sum, |sum, read| {
        sum + read.hasher.hash(read.value.range().start, &files.read(&read.value))
    })
}

fn hash_at_rest(machine: &mut KvMachine, part: Option<u32>, files: &FakeValueFiles) -> StateHash {
    let sum = sum_of(&machine.hash_begin(part), files) + sum_of(&machine.hash_next(u64::MAX), files);
    machine.hash_end();
    sum
}

fn two_shards() -> MachineHarness {
    let mut rig = MachineHarness::over(owning(KvMachine::new(), 0..2));
    rig.announce_spaces(1, &[1]);
    rig
}

/// Under writes, with values that are cold, cached or in extents, the hash is that of a replica that rests with all in memory.
#[test]
fn the_hash_is_that_of_its_index() {
    let (mut rng, mut files) = (StdRng::seed_from_u64(1), FakeValueFiles::default());
    let (mut rig, mut plain, mut sequence) = (two_shards(), two_shards(), 0);
    rig.machine.enable_extents();
    for round in 0..20 {
        let part = (round % 4 == 3).then_some(1);
        let expected = hash_at_rest(&mut loaded(&copy_chunks(&mut plain.machine, 1 << 20)), part, &files);
        let mut step = rig.machine.hash_begin(part);
        let mut sum = sum_of(&step, &files);
        while !step.is_complete {
            sequence += 1;
            let (key, value) =
                ([rng.random_range(0..6_u8)], vec![sequence as u8; [3, 41, 601][rng.random_range(0..3)]]);
            let (space, shard) = (SpaceId(rng.random_range(0..2)), ShardId(rng.random_range(0..2)));
            let (kind, client) = (rng.random_range(0..5), rng.random_range(1..6));
            for replica in [&mut rig, &mut plain] {
                let operation = match kind {
                    0 => delete(&key),
                    1 | 2 => append(&key, &value),
                    _ => put(&key, &value),
                };
                replica.apply_in(space, shard, Some(stamp(client, sequence, 1)), operation);
            }
            match rng.random_range(0..6) {
                0 => files.evict_to(&mut rig.machine, 0),
                1 => drop(files.snapshot(&mut rig.machine)),
                _ => {}
            }
            step = rig.machine.hash_next(rng.random_range(0..300));
            sum += sum_of(&step, &files);
        }
        rig.machine.hash_end();
        assert_eq!(sum, expected, "round {round}");
    }
}

/// Two values in each other's place change the hash: in memory, on disk, and behind a correct cache.
#[test]
fn swapped_values_are_noticed() {
    let [(mut rig, mut files), (mut other, swapped)] = [[1, 2], [2, 1]].map(|[a, b]: [u8; 2]| {
        let (mut rig, mut files) = (two_shards(), FakeValueFiles::default());
        rig.write(put(b"a", &[a; 100]));
        rig.write(put(b"b", &[b; 100]));
        files.snapshot(&mut rig.machine);
        (rig, files)
    });
    let expected = hash_at_rest(&mut rig.machine, None, &files);
    assert_ne!(hash_at_rest(&mut other.machine, None, &swapped), expected);
    assert_ne!(hash_at_rest(&mut rig.machine, None, &swapped), expected);
    files.evict_to(&mut rig.machine, 0);
    assert_ne!(hash_at_rest(&mut rig.machine, None, &swapped), expected);
    assert_eq!(hash_at_rest(&mut rig.machine, None, &files), expected);
}

/// An append to a cold value costs a running hash no read, and dropping a shard interrupts the hash.
#[test]
fn appends_read_nothing_and_a_drop_interrupts() {
    let (mut rig, mut files) = (two_shards(), FakeValueFiles::default());
    rig.write(put(b"a", &[1; 100]));
    files.evict_to(&mut rig.machine, 0);
    rig.machine.hash_begin(None);
    rig.write(append(b"a", b"more"));
    assert!(rig.machine.hash_next(0).reads.is_empty());
    for step in [MoveStep::Freeze { to: proto::GroupId(2) }, MoveStep::Drop] {
        rig.apply_bytes(&proto::encode(&Command::Move(MoveCommand { shard: S0, epoch: Epoch(2), step })));
    }
    assert!(rig.machine.hash_next(u64::MAX).is_interrupted);
}
