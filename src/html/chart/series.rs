//! Collects a series of any length into a bounded number of points, without losing its extremes.

use quorate_documents::finding::Interval;
use quorate_types::UnixMillis;

/// A reading, or a summary of several.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// The time of the first reading.
    pub at: UnixMillis,
    /// The smallest value that may be true, or minus infinity.
    pub low: f64,
    /// The mean of the medians.
    pub median: f64,
    /// The largest value that may be true, or infinity.
    pub high: f64,
}

impl Point {
    pub(super) const fn is_bounded(&self) -> bool {
        self.low.is_finite() && self.high.is_finite()
    }
}

/// A series that merges neighbouring points whenever it has too many.
#[derive(Clone, Debug)]
pub struct Series {
    /// Each point, with the number of readings in it.
    points: Vec<(Point, f64)>,
    step_ms: u64,
    capacity: usize,
}

impl Series {
    /// Creates a series that keeps at most `capacity` points.
    #[must_use]
    pub const fn new(capacity: usize) -> Self {
        Self { points: Vec::new(), step_ms: 1, capacity: if capacity < 2 { 2 } else { capacity } }
    }

    /// Adds a reading, which must not be older than the previous one. Readings within one step of time share
    /// a point. While there are more points than the capacity, the step doubles and the points are merged
    /// again.
    pub fn push(&mut self, at: UnixMillis, value: Interval) {
        let low = if value.is_unbounded_below() { f64::NEG_INFINITY } else { value.low.to_f64() };
        let high = if value.is_unbounded_above() { f64::INFINITY } else { value.high.to_f64() };
        let reading_count = 1.0;
        self.merge(Point { at, low, median: value.median.to_f64(), high }, reading_count);
        while self.points.len() > self.capacity {
            self.step_ms = self.step_ms.saturating_mul(2);
            for (point, count) in std::mem::take(&mut self.points) {
                self.merge(point, count);
            }
        }
    }

    /// Appends a point that stands for `added` readings, or merges it into the last point if both lie in the
    /// same step.
    fn merge(&mut self, new: Point, added: f64) {
        let step = |point: &Point| point.at.as_millis() / self.step_ms;
        match self.points.last_mut() {
            Some((last, count)) if step(last) == step(&new) => {
                *count += added;
                // The merged value is the mean of the medians, weighted by their numbers of readings.
                last.median += (new.median - last.median) * added / *count;
                last.low = last.low.min(new.low);
                last.high = last.high.max(new.high);
            }
            Some(_) | None => self.points.push((new, added)),
        }
    }

    /// Returns the points, oldest first.
    #[must_use]
    pub fn points(&self) -> Vec<Point> {
        // Merged points are spaced evenly, so that only real gaps are wider than the others.
        let is_merged = self.points.iter().filter(|(_, count)| *count > 1.0).count() * 2 > self.points.len();
        let step = if is_merged { self.step_ms } else { 1 };
        let align =
            |point: &Point| Point { at: UnixMillis::new(point.at.as_millis() / step * step), ..*point };
        self.points.iter().map(|(point, _)| align(point)).collect()
    }
}
