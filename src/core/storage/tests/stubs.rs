//! Tests of the eviction of stubs.

use super::*;
use crate::tier::{TierConfig, in_use::InUse};

fn write(table: &mut Memtable, key: u64) {
    let written = put(table, 1, EVICTABLE, &key.to_be_bytes(), &value(1, &[7; 1_000]));
    assert_eq!(written, Put::Applied { pin: None });
    table.work(Wall(1), 200);
}

#[test]
fn values_that_wait_for_the_store_do_not_displace_stubs() {
    let mut table = memtable(1 << 20);
    table.open_tier(
        TierConfig { capacity: 64 << 20, head: 0, write_per_day: 1 << 30, value_min: 512 },
        InUse::new(),
        1,
    );
    table.set_stored(EVICTABLE, true);
    for key in 0..1_000 {
        write(&mut table, key);
        // A change that is taken and gets no ticket counts as stored.
        table.take_changes();
    }
    (1_000..3_000).for_each(|key| write(&mut table, key));
    let is_cold = |key: &u64| matches!(peek(&table, EVICTABLE, &key.to_be_bytes()), Lookup::Cold(_));
    assert_eq!((0..1_000).filter(is_cold).count(), 1_000);
}
