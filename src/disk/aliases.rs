//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use crate::testing::MemoryDisk;

quorate_types::aliases! {
    impl MemoryDisk: fn operations(&self) -> usize = operation_count;
    impl MemoryDisk: fn names(&self) -> Vec<String> = file_names;
    impl MemoryDisk: fn bytes(&self, name: &str) -> Vec<u8> = file_contents;
}
