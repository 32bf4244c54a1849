"""The scorecard of the starters in examples/remedies, which act on a watcher's gauges."""
