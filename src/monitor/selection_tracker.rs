//! Tracks which selection applies to each open window while policies change.
//!
//! A window can be reported under any selection until one of its points is skipped. From then on it is pinned
//! to the selection that was current at that time.
//!
//! Invariant: samples of every series in a window's selection are stored until that window closes.

use std::{collections::BTreeMap, sync::Arc};

use quorate_documents::observation::SeriesKey;
use quorate_knowledge::windows::selection::SeriesSelection;
use quorate_types::{SourceId, WindowIndex};

/// The selection that each open window is reported with. It decides which samples are stored.
#[derive(Clone, Debug)]
pub(crate) struct SelectionTracker {
    /// The current selection: the set of series that reports include. If it is `None`, all series are stored.
    current: Option<Arc<SeriesSelection>>,
    /// The windows that have skipped samples, each with the selection that was current then. Under a wider
    /// selection, such a window would lack samples without declaring it.
    pinned: BTreeMap<WindowIndex, Arc<SeriesSelection>>,
    /// Whether the monitor might still store series that no open window needs to report, because the set of
    /// selected series changed.
    has_leftovers: bool,
}

impl SelectionTracker {
    pub(crate) const fn new() -> Self {
        Self { current: None, pinned: BTreeMap::new(), has_leftovers: false }
    }

    /// Returns a tracker with the current selection, and no open window.
    pub(crate) fn to_empty(&self) -> Self {
        Self { current: self.current.clone(), ..Self::new() }
    }

    /// Sets the current selection (the set of series that reports include). Returns whether it changed.
    pub(crate) fn set_current(&mut self, selection: Arc<SeriesSelection>) -> bool {
        let differs = !self.is_current(&selection);
        self.current = Some(selection);
        self.has_leftovers |= differs;
        differs
    }

    /// Returns whether a selection (the set of series that reports include) has been set.
    pub(crate) const fn has_selection(&self) -> bool {
        self.current.is_some()
    }

    fn is_current(&self, selection: &SeriesSelection) -> bool {
        self.current.as_ref().is_some_and(|in_force| in_force.digest() == selection.digest())
    }

    fn older_selections(&self) -> impl Iterator<Item = &Arc<SeriesSelection>> {
        self.pinned.values().filter(|selection| !self.is_current(selection))
    }

    pub(crate) fn should_store(&self, key: &SeriesKey) -> bool {
        self.any_selection_matches(|selection| selection.includes_series(key))
    }

    fn any_selection_matches(&self, holds: impl Fn(&SeriesSelection) -> bool) -> bool {
        self.current.as_deref().is_none_or(&holds)
            || self.older_selections().any(|selection| holds(selection))
    }

    /// Returns whether a policy or target reads this series in some open window.
    pub(crate) fn is_read_by_selector(&self, key: &SeriesKey) -> bool {
        self.any_selection_matches(|selection| selection.is_read_by_selector(key))
    }

    pub(crate) fn is_read_by_attribute(&self, key: &SeriesKey, attribute: &str) -> bool {
        self.any_selection_matches(|selection| selection.is_read_by_attribute(key, attribute))
    }

    /// Returns whether a policy or target reads this metric in some open window.
    pub(crate) fn is_metric_selected(&self, source: &SourceId, name: &str) -> bool {
        self.any_selection_matches(|selection| selection.selects_metric(source, name))
    }

    /// Returns whether a policy or target names no source, and so reads all of them.
    pub(crate) fn reads_any_source(&self) -> bool {
        // Selectors without a source sort first.
        self.any_selection_matches(|selection| {
            selection.selectors().first().is_some_and(|selector| selector.source.is_none())
        })
    }

    /// Records that samples of this window were skipped because their series are not selected. The window
    /// must then be reported with the current set of selected series, even if that set changes later.
    pub(crate) fn pin_window(&mut self, window: WindowIndex) {
        if let Some(in_force) = &self.current {
            self.pinned.entry(window).or_insert_with(|| Arc::clone(in_force));
        }
    }

    pub(crate) fn selection_for_window(&self, window: WindowIndex) -> Option<&Arc<SeriesSelection>> {
        self.pinned.get(&window).or(self.current.as_ref())
    }

    /// Closes a window and all earlier ones, and returns the window's selection (the set of series that its
    /// report includes).
    pub(crate) fn close(&mut self, window: WindowIndex) -> Option<Arc<SeriesSelection>> {
        let selection = self.selection_for_window(window).cloned();
        self.pinned.retain(|open, _| *open > window);
        selection
    }

    /// Returns whether a stored series may be missing from an open window's selection.
    pub(crate) const fn has_leftovers(&self) -> bool {
        self.has_leftovers
    }

    /// Returns whether the caller must now drop series that are no longer selected. Later calls keep
    /// returning `true` while an open window still uses an older selection.
    pub(crate) fn take_cleanup_flag(&mut self) -> bool {
        let will_have_more = self.older_selections().next().is_some();
        std::mem::replace(&mut self.has_leftovers, will_have_more)
    }
}
