//! The records that producers send. Each is generated from the run's seed, its producer and its number, and contains
//! the latter two as its id.

use chronik_faultfs::seed::Seed;
use chronik_workload::{Id, Mark, VALUE_BYTES_MIN};

use crate::batch::Record;
use crate::load::KINDS;

/// Keys that producers of compacted topics write to.
const KEYS: u64 = 40;
/// The header with the id of a keyed record, since a tombstone has no value to contain it.
const NAME: &[u8] = b"name";

/// The record that a producer sends under a number: its mark (in a header, if it is keyed), then pseudo-random bytes.
pub fn record_for(seed: u64, producer: usize, record: u64) -> Record {
    let mut random = random_for(seed, producer, record);
    let mark = Mark::of(seed, Id { producer, number: record });
    if is_keyed(producer) {
        let (key, is_tombstone) = draw_key(&mut random);
        let value = (!is_tombstone).then(|| draw_value(&mut random, mark).split_off(VALUE_BYTES_MIN));
        // Two headers of the same name, one of them empty: brokers must not change the list.
        let headers = vec![(NAME.to_vec(), mark.value(VALUE_BYTES_MIN)), (NAME.to_vec(), Vec::new())];
        return Record { key: Some(key), value, headers };
    }
    let key = random.one_in(3).then(|| record.to_le_bytes().to_vec());
    Record { key, value: Some(draw_value(&mut random, mark)), headers: Vec::new() }
}

/// A record with nothing but a value.
pub fn plain_record(value: Vec<u8>) -> Record {
    Record { key: None, value: Some(value), headers: Vec::new() }
}

/// The key of a keyed record, and whether it is a tombstone.
pub fn key_of(seed: u64, producer: usize, record: u64) -> (Vec<u8>, bool) {
    draw_key(&mut random_for(seed, producer, record))
}

/// The id that a record contains.
pub fn identify(record: &Record) -> Option<Id> {
    let name = match record.headers.first() {
        Some((_, name)) => name,
        None => record.value.as_ref()?,
    };
    Some(Mark::read(name)?.id(1))
}

fn is_keyed(producer: usize) -> bool {
    KINDS.get(producer).is_some_and(|kind| kind.is_keyed())
}

fn random_for(seed: u64, producer: usize, record: u64) -> Seed {
    Seed::new(seed).fork(((producer as u64) << 40) ^ record)
}

fn draw_key(random: &mut Seed) -> (Vec<u8>, bool) {
    (format!("key-{}", random.below(KEYS)).into_bytes(), random.one_in(6))
}

fn draw_value(random: &mut Seed, mark: Mark) -> Vec<u8> {
    // Mostly small, now and then larger than a block.
    let filler = if random.one_in(50) { random.between(4_000, 12_000) } else { random.between(0, 250) };
    mark.value(VALUE_BYTES_MIN + filler as usize)
}
