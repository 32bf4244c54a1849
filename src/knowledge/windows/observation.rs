//! One agreed value of a policy's indicator.

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_documents::finding::Interval;
use quorate_types::WindowIndex;

/// The value of a policy's indicator (its metric query) in a window that had samples and a quorum of reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct IndicatorObservation {
    pub window: WindowIndex,
    pub value: Interval,
}
