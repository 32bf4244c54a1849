//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use crate::{ProcessUsage, UsageError};

quorate_types::aliases! {
    impl ProcessUsage: fn of(process: u32) -> Result<Self, UsageError> = read_for_process;
}
