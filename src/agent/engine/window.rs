//! The number of concurrent requests that an engine currently tolerates. It halves on overload and recovers
//! gradually.
//!
//! Invariant: low-priority requests use at most half of the window. It keeps two slots, so that one hung target
//! cannot delay the plans of the others.

use std::time::Duration;
use tokio::{sync::watch, time::Instant};

/// Requests that were in flight together fail together, so failures within this time count as one.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// The time without overload that adds one slot. The default of 48 slots recovers from one halving in 2 minutes.
const GROWTH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct ConcurrencyWindow(watch::Sender<WindowState>);

#[derive(Debug)]
struct WindowState {
    max_size: usize,
    /// When the window last shrank, and to which size.
    shrunk: Option<(Instant, usize)>,
    in_use: usize,
    low_priority_in_use: usize,
}

/// One request's slot in the window. It is released on drop.
#[derive(Debug)]
pub(super) struct WindowSlot {
    window: ConcurrencyWindow,
    is_low_priority: bool,
}

impl WindowState {
    /// Takes a slot for one request if one is free, and returns whether it did. `size` is the current limit
    /// on concurrent requests, of which low-priority ones may use half, or at least one.
    fn try_enter(&mut self, is_low_priority: bool) -> bool {
        let size = self.size();
        let low_priority_quota = (size / 2).max(1);
        if is_low_priority && self.low_priority_in_use >= low_priority_quota {
            return false;
        }
        // After the window shrinks, low-priority requests in flight may exceed their quota. The excess must
        // not block normal requests.
        let normal_in_use = self.in_use - self.low_priority_in_use;
        let low_priority_within_quota = self.low_priority_in_use.min(low_priority_quota);
        if normal_in_use + low_priority_within_quota >= size {
            return false;
        }
        self.in_use += 1;
        self.low_priority_in_use += usize::from(is_low_priority);
        true
    }

    fn size(&self) -> usize {
        self.shrunk.map_or(self.max_size, |(at, size)| {
            let gained = usize::try_from(at.elapsed().as_secs() / GROWTH_INTERVAL.as_secs());
            self.max_size.min(size.saturating_add(gained.unwrap_or(usize::MAX)))
        })
    }
}

impl ConcurrencyWindow {
    pub(super) fn new(max_size: usize) -> Self {
        Self(watch::Sender::new(WindowState { max_size, shrunk: None, in_use: 0, low_priority_in_use: 0 }))
    }

    /// Waits until the window has a free slot for this priority, and takes it.
    pub(super) async fn enter(&self, is_low_priority: bool) -> WindowSlot {
        let mut released = self.0.subscribe();
        loop {
            let mut has_entered = false;
            // Do not notify waiters, because no slot was freed.
            self.0.send_if_modified(|state| {
                has_entered = state.try_enter(is_low_priority);
                false
            });
            if has_entered {
                return WindowSlot { window: self.clone(), is_low_priority };
            }
            // The window may also grow without a release.
            let _ = tokio::time::timeout(GROWTH_INTERVAL, released.changed()).await;
        }
    }

    /// Halves the number of concurrent requests, but keeps two so that one hung target cannot block the
    /// others.
    pub(super) fn shrink(&self) {
        self.0.send_if_modified(|state| {
            // Requests that were in flight together fail together, and count as one overload.
            let has_just_shrunk =
                state.shrunk.is_some_and(|(shrunk_at, _)| shrunk_at.elapsed() < SHRINK_INTERVAL);
            if !has_just_shrunk {
                let now = Instant::now();
                let new_size = (state.size() / 2).max(2);
                state.shrunk = Some((now, new_size));
            }
            // Do not notify waiters, because no slot was freed.
            false
        });
    }
}

impl Drop for WindowSlot {
    fn drop(&mut self) {
        self.window.0.send_modify(|state| {
            state.in_use -= 1;
            state.low_priority_in_use -= usize::from(self.is_low_priority);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{ConcurrencyWindow, Duration, GROWTH_INTERVAL, SHRINK_INTERVAL};
    use tokio::time::{advance, timeout};

    async fn count_slots(window: &ConcurrencyWindow, is_low_priority: bool) -> usize {
        let mut slots = Vec::new();
        while let Ok(slot) = timeout(Duration::ZERO, window.enter(is_low_priority)).await {
            slots.push(slot);
        }
        slots.len()
    }

    #[tokio::test(start_paused = true)]
    async fn hung_low_priority_requests_do_not_block_others_after_a_reduction() {
        let window = ConcurrencyWindow::new(4);
        let _hung = [window.enter(true).await, window.enter(true).await];
        window.shrink();
        assert_eq!((count_slots(&window, false).await, count_slots(&window, true).await), (1, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_halves_once_for_each_overload_and_recovers_gradually() {
        let window = ConcurrencyWindow::new(16);
        for expected in [8, 4, 2, 2] {
            (0..3).for_each(|_| window.shrink());
            assert_eq!(
                (count_slots(&window, false).await, count_slots(&window, true).await),
                (expected, expected / 2)
            );
            advance(SHRINK_INTERVAL).await;
        }
        advance(3 * GROWTH_INTERVAL).await;
        assert_eq!(count_slots(&window, false).await, 5);
        advance(100 * GROWTH_INTERVAL).await;
        assert_eq!(count_slots(&window, false).await, 16);
    }
}
