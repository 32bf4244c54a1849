//! Tests of what a chart draws for gaps, extremes and hostile values.

use super::{Chart, Mark, MarkKind, Panel, Plot, Point, Series, Threshold, axes::format_value};
use quorate_documents::finding::Interval;
use quorate_types::{Quantity, UnixMillis};

fn render(points: Vec<Point>, end: u64) -> String {
    let period = UnixMillis::ZERO..UnixMillis::new(end);
    let threshold = Threshold { period: period.clone(), starts_at: 20.0, ends_at: 5.0 };
    let marks = vec![Mark { at: UnixMillis::ZERO, kind: MarkKind::Plan, text: "<b>".to_owned(), link: None }];
    let panels = vec![Panel { caption: maud::html! {}, plot: Plot::Readings(points, vec![threshold]) }];
    Chart { period, panels, marks }.render().into_string()
}

fn point(at: u64, value: f64) -> Point {
    Point { at: UnixMillis::new(at), low: value, median: value, high: value }
}

#[test]
fn a_missing_reading_is_a_gap_and_the_threshold_is_drawn_at_its_value() {
    let chart = render([0, 100, 200, 400, 500].map(|at| point(at, 20.0)).into(), 1000);
    assert!(chart.contains(r#"d="M0.0 8.0L100.0 8.0L200.0 8.0h0M400.0 8.0L500.0 8.0h0""#), "{chart}");
    assert!(chart.contains(r#"class="threshold starts" x1="0.00%" x2="100.00%" y1="8.0""#), "{chart}");
    assert!(chart.contains("starts at 20") && chart.contains("ends at 5") && !chart.contains("<b>"));
}

#[test]
fn extreme_values_and_periods_give_finite_coordinates() {
    for value in [0.0, -3.0, 1e-300, f64::MAX, f64::MIN] {
        for end in [0, 1, 86_400_000_000, u64::MAX] {
            let unbounded = Point { low: f64::NEG_INFINITY, high: f64::INFINITY, ..point(end, value) };
            let chart = render(vec![point(0, -value), unbounded], end);
            assert!(!chart.contains("NaN") && !chart.contains("inf") && chart.len() < 5000, "{chart}");
        }
    }
}

#[test]
fn a_long_series_keeps_its_spike_and_its_gap() {
    let mut series = Series::new(100);
    for second in (0..10_000).filter(|it| !(3000..4000).contains(it)) {
        let value = Quantity::from_i64(if second == 7777 { 90 } else { 1 });
        series.push(UnixMillis::new(second * 1000), Interval::point(value));
    }
    let points = series.points();
    assert!(points.len() <= 100 && points.iter().filter(|it| it.high > 89.0).count() == 1);
    assert_eq!(render(points, 10_000_000).matches("h0").count(), 2);
}

#[test]
fn values_have_at_most_four_digits() {
    let values = [0.0, 0.25, 80.0, 100.0, 1234.56, 20_000.0, -1.5e6, 0.0002, 3e20];
    assert_eq!(
        values.map(format_value),
        ["0", "0.25", "80", "100", "1235", "20k", "-1.5M", "2.0e-4", "3.0e20"]
    );
}
