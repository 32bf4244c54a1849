"""Checks the dashboards against Grafana's foundation SDK, and runs their queries."""

import enum
import json
import re
import subprocess
import sys
import tempfile
import typing
import unittest
from datetime import timedelta

from grafana import FLEET_START, View, fleet_database, load, psql, select
from grafana_foundation_sdk.models import (
    common,
    dashboard,
    prometheus,
    stat,
    statetimeline,
    table,
    timeseries,
)
from rig import REPOSITORY

HOUR = timedelta(hours=1)
TILES = ("Needs a person now", "Needs a person soon", "Replicas not ready or not scraped")
PANELS = {
    "stat": (stat.Options, None),
    "state-timeline": (statetimeline.Options, statetimeline.FieldConfig),
    "table": (table.Options, common.TableFieldOptions),
    "timeseries": (timeseries.Options, common.GraphFieldConfig),
}
# Keys that Grafana reads, but that the schema leaves to the Postgres plugin.
PLUGIN_KEYS = {dashboard.AnnotationTarget: {"refId", "format", "rawQuery", "rawSql"}}


def violations(value, kind, path):
    """Yields the path of each unknown key and of each value of a wrong type."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Union:
        yield from min((list(violations(value, option, path)) for option in arguments), key=len)
    elif origin is list and isinstance(value, list):
        for index, item in enumerate(value):
            yield from violations(item, arguments[0], f"{path}[{index}]")
    elif isinstance(value, dict) and hasattr(kind, "to_json"):
        # The SDK writes names in snake case, and adds `_val` to those that Python reserves.
        hints = typing.get_type_hints(kind, vars(sys.modules[kind.__module__]))
        fields = {name.removesuffix("_val").replace("_", ""): hint for name, hint in hints.items()}
        for key in value.keys() - PLUGIN_KEYS.get(kind, set()):
            hint = fields.get(key.lower())
            yield from violations(value[key], hint, f"{path}.{key}") if hint else [f"{path}.{key}"]
    elif origin is typing.Literal or isinstance(kind, enum.EnumMeta):
        yield from [] if value in (arguments or [it.value for it in kind]) else [path]
    elif not isinstance(value, (int, float) if kind is float else origin or kind):
        yield path


def dashboard_violations(board):
    yield from violations({**board, "panels": []}, dashboard.Dashboard, "")
    for panel in board["panels"]:
        if panel["type"] == "row":
            yield from violations(panel, dashboard.RowPanel, panel["title"])
            continue
        options, custom = PANELS[panel["type"]]
        yield from violations({**panel, "targets": []}, dashboard.Panel, panel["title"])
        yield from violations(panel["options"], options, panel["title"])
        if "custom" in panel["fieldConfig"]["defaults"]:
            yield from violations(panel["fieldConfig"]["defaults"]["custom"], custom, panel["title"])
        for override in (it for group in panel["fieldConfig"]["overrides"] for it in group["properties"]):
            if override["id"].startswith("custom."):
                yield from violations({override["id"][7:]: override["value"]}, custom, panel["title"])
        for target in panel["targets"]:
            yield from violations(target, prometheus.Dataquery, panel["title"]) if "expr" in target else []


class Dashboards(unittest.TestCase):
    def test_each_dashboard_matches_the_schema_and_keeps_its_uid(self):
        for name in ("cluster", "decisions", "pipelines"):
            board = load(name)
            self.assertEqual((board["uid"], list(dashboard_violations(board))), (f"quorate-{name}", []))

    def test_a_wrong_key_type_or_choice_is_found(self):
        board = load("decisions")
        board["panels"][1]["options"]["legend"] = {"placement": "top", "showLegend": 1, "visible": True}
        self.assertEqual(len(list(dashboard_violations(board))), 3)

    def test_each_dashboard_defaults_to_the_provisioned_source_and_links_to_the_other(self):
        sources = (REPOSITORY / "dashboards/provisioning/datasources/quorate.yaml").read_text()
        for name, other in (("cluster", "decisions"), ("decisions", "cluster")):
            board = load(name)
            default = board["templating"]["list"][0]["current"]
            self.assertIn(f"name: {default['text']}\n    uid: {default['value']}\n", sources)
            self.assertEqual(
                [(it["url"], it["keepTime"]) for it in board["links"]], [(f"/d/quorate-{other}", True)]
            )

    def test_variables_run_only_when_the_dashboard_loads_and_read_no_values(self):
        for variable in load("cluster")["templating"]["list"] + load("decisions")["templating"]["list"]:
            self.assertEqual(variable.get("refresh", 1), 1, variable["name"])
            self.assertNotRegex(variable["query"], r"FROM \w*(values|readings)")

    def test_a_tile_shows_only_the_present_and_is_green_only_for_a_confirmed_zero(self):
        panels = load("cluster")["panels"] + load("decisions")["panels"]
        for panel in (it for it in panels if it["type"] == "stat"):
            # A range query would show the last value from before the data stopped.
            self.assertEqual([(it["instant"], it["range"]) for it in panel["targets"]], [(True, False)])
            values = (None, -1, 1) if panel["title"] in TILES[:2] else (None, 1)
            self.assertNotIn("green", [color(panel, value) for value in values], panel["title"])
            self.assertEqual(color(panel, 0) == "green", panel["title"] in TILES)


def color(panel, value):
    """Returns a tile's colour. Without a mapping, Grafana gives a missing value the lowest step's colour."""
    defaults = panel["fieldConfig"]["defaults"]
    for mapping in defaults.get("mappings", []):
        options = mapping["options"]
        if mapping["type"] == "special" and options["match"] in ("null", "null+nan") and value is None:
            return options["result"]["color"]
        if mapping["type"] == "value" and str(value) in options:
            return options[str(value)]["color"]
    lowest, *others = defaults["thresholds"]["steps"]
    return [lowest, *(it for it in others if value is not None and value >= it["value"])][-1]["color"]


def replicas(count, *problems, down=0, labels='job="quorate"', samples="x9"):
    """Returns the series of `count` of four replicas. A problem is a kind, a severity and who lists it."""
    series = {
        f'up{{{labels},instance="r{index}"}}': f"{int(index < count)}x9" for index in range(count + down)
    }
    for index in range(count):
        own = f'{labels},instance="r{index}"'
        for name, value in (("committee_size", 4), ("committee_max_faults", 1), ("ready", 1), ("works", 1)):
            series[f"quorate_{name}{{{own}}}"] = f"{value}{samples}"
        for kind, severity, _ in (it for it in problems if index in it[2]):
            series[f'quorate_problem{{{own},kind="{kind}",subject="a",severity="{severity}"}}'] = "1x9"
    return series


class ClusterQueries(unittest.TestCase):
    def check(self, series, tiles, rows=(), **values):
        """Checks three tiles and the table, and that the alert rules page unless the first tile is a 0."""
        view = View(load("cluster"), FLEET_START, FLEET_START + HOUR, values)
        queries = {panel["title"]: query for panel, query in view.queries()}
        expected = {
            queries[title]: [] if value is None else [("{}", value)]
            for title, value in zip(TILES, tiles, strict=True)
        }
        expected[f"sum by (kind, severity) ({queries['Problems']})"] = [
            (f'{{kind="{kind}",severity="{severity}"}}', count) for kind, severity, count in rows
        ]
        if tiles[0] is None:
            expected |= {query: [] for query in queries.values()}
        if not values:
            expected['group(ALERTS{severity="page",alertstate="firing"})'] = (
                [] if tiles[0] in (0, -1) else [("{}", 1)]
            )
        tests = [
            {
                "expr": query,
                "eval_time": "8m",
                "exp_samples": [{"labels": it[0], "value": it[1]} for it in samples],
            }
            for query, samples in expected.items()
        ]
        inputs = [{"series": name, "values": samples} for name, samples in series.items()]
        group = {"interval": "1m", "input_series": inputs, "promql_expr_test": tests}
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({"rule_files": [str(REPOSITORY / "dashboards/alerts.yml")], "tests": [group]}, file)
            file.flush()
            result = subprocess.run(["promtool", "test", "rules", file.name], capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_no_panel_has_a_value_without_a_replica(self):
        stopped = replicas(4, samples="x2 stale")
        for series in ({}, replicas(0, down=4), stopped):
            self.check(series, (None, None, None))

    def test_a_zero_needs_enough_answers_and_a_pending_pod_is_not_ready(self):
        self.check(replicas(4), (0, 0, 0))
        self.check(replicas(3), (0, 0, 1))
        self.check(replicas(2), (-1, -1, 2))
        self.check(replicas(2, down=2), (1, -1, 2), [("too_few_answers", "page", 2)])

    def test_problems_are_merged_as_the_alert_rules_merge_them(self):
        self.check(replicas(4, ("unanswered", "page", [0])), (0, 0, 0))
        self.check(replicas(4, ("unanswered", "page", [0, 1])), (1, 0, 0), [("unanswered", "page", 2)])
        self.check(replicas(1, ("unanswered", "page", [0])), (1, -1, 3), [("unanswered", "page", 1)])
        self.check(replicas(4, ("alarm", "page", [0])), (1, 0, 0), [("alarm", "page", 1)])
        split = replicas(
            4, ("unanswered", "page", [0]), ("unanswered", "warning", [1]), ("stopped", "note", [0, 1])
        )
        self.check(split, (0, 1, 0), [("unanswered", "warning", 2), ("stopped", "note", 2)])

    def test_each_kind_that_a_replica_reports_about_itself_needs_no_confirmation(self):
        source = (REPOSITORY / "src/explain/problems/kind.rs").read_text()
        names = re.findall(r"Self::(\w+)", source.split("fn is_local")[1].split("}")[0])
        kinds = [re.sub(r"\B([A-Z])", r"_\1", name).lower() for name in names]
        series = replicas(4, *((kind, "warning", [0]) for kind in kinds))
        self.check(series, (0, len(kinds), 0), [(kind, "warning", 1) for kind in kinds])

    def test_the_variables_select_one_cluster_under_any_job_names(self):
        ours = replicas(2, labels='cluster="eu.1",job="a+b, $c"') | replicas(
            1, labels='cluster="eu.1",job="it\'s"'
        )
        ours = {name.replace('s",instance="r0', 's",instance="r2'): samples for name, samples in ours.items()}
        series = ours | replicas(4, ("alarm", "page", [0]), labels='cluster="eu-1",job="a+b, $c"')
        self.check(series, (0, 0, 1), cluster="eu.1", job=["a+b, $c", "it's"])
        self.check(series, (None, None, None), cluster="eu.1", job=["quorate"])


class DecisionQueries(unittest.TestCase):
    """Pool N gets a plan N windows after each full hour. Its sizes are 5, 6, 7, 8 and 4 in turn."""

    @classmethod
    def setUpClass(cls):
        cls.url = cls.enterClassContext(fleet_database(targets=4, windows=8640, unpacked=360))

    def rows(self, title, start, end, **texts):
        """Returns the rows of each of the panel's queries, between two hours of the database's day."""
        view = View(load("decisions"), FLEET_START + start * HOUR, FLEET_START + end * HOUR).choose(
            self.url, **texts
        )
        return [select(self.url, query) for panel, query in view.queries() if title in panel["title"]]

    def states(self, title, start, end, **texts):
        return [(time[11:19], state) for time, state in self.rows(title, start, end, **texts)[-1]]

    def record(self, target, *entries):
        """Adds a target with a policy, and history entries that each have a time, a kind and states."""
        psql(
            self.url,
            "-c",
            f"INSERT INTO policy_thresholds VALUES ('z{target}', now(), NULL, 9, '{target}', '', '')",
        )
        for time, kind, states in entries:
            entry = json.dumps({"states": states} if states else {})
            row = (
                f"max(height) + 1, 0, '2026-01-01 {time}Z', '{kind}', NULL, '{{{target}}}', '{{}}', '{entry}'"
            )
            psql(self.url, "-c", f"INSERT INTO history SELECT {row} FROM history")

    def test_every_query_has_rows_for_all_targets_and_for_one(self):
        for texts in ({}, {"target": "airflow/pool-2"}):
            results = self.rows("", 0, 2, **texts)
            # Nobody has stopped a pool or changed it by hand.
            self.assertEqual([len(results), results.count([])], [12, 2])

    def test_a_size_is_drawn_from_the_start_of_the_range_to_the_newest_block(self):
        expected = [("01:30:00", "6"), ("02:00:20", "7"), ("02:30:00", "7")]
        self.assertEqual(self.states("thresholds", 1.5, 2.5, target="airflow/pool-2"), expected)
        self.assertEqual(self.states("thresholds", 1.5, 2.5, policy="backlog@airflow/pool-2"), expected)
        self.assertEqual(self.states("thresholds", 23.5, 30), [("23:30:00", "8"), ("00:00:00", "8")])
        self.assertEqual(self.states("thresholds", 25, 30) + self.states("thresholds", -2, -1), [])

    def test_a_short_manual_pause_is_drawn_and_a_refusal_changes_nothing(self):
        running, paused = {"kind": "running"}, {"kind": "paused"}
        pause = ("03:00:10", "manual_change", [running, paused])
        self.record("dag", pause, ("03:00:20", "receipt", None), ("03:00:30", "receipt", [paused, running]))
        expected = [
            ("00:00:00", "running"),
            ("03:00:10", "paused"),
            ("03:00:30", "running"),
            ("23:00:00", ""),
        ]
        self.assertEqual(self.states("State of", 0, 23, target="dag"), expected)
        self.assertEqual(
            self.states("State of", 1, 2, target="dag"), [("01:00:00", "running"), ("02:00:00", "")]
        )

    def test_charts_show_each_window_of_an_hour_and_downsample_a_day(self):
        exact = "SELECT time, median FROM policy_readings WHERE target = 'airflow/pool-0' ORDER BY 1"
        self.assertEqual([row[:2] for row in self.rows("thresholds", 0, 1)[0]], select(self.url, exact)[:361])
        self.assertEqual(len(self.rows("thresholds", 0, 24)[0]), 720)
        self.assertEqual(len(self.rows("$statistic", 0, 24)[0]), 3 * 720)
        # The first series counts windows, so its first minute has the values 0 to 5.
        self.assertEqual(self.rows("$statistic", 0, 24)[0][0][2:], ["0", "2.5", "5"])

    def test_a_series_and_a_policy_may_have_any_name(self):
        name = """it's "a", $target $__timeFrom() $b(c) \\"""
        psql(self.url, "-c", f"UPDATE series SET name = $q${name}$q$, source = $q${name}$q$ WHERE id = 8")
        labels = name + ' {"pool": "pool-3"} {}'
        [rows] = self.rows("$statistic", 0.5, 1.5, series=name, labels=labels)
        self.assertEqual([row[1] for row in rows], [labels] * 361)
        psql(
            self.url,
            "-c",
            f"UPDATE policy_thresholds SET policy = $q${name}$q$ WHERE target = 'airflow/pool-3'",
        )
        self.assertEqual([len(rows) for rows in self.rows("thresholds", 0.5, 1.5, policy=name)], [361, 3])

    def test_the_statistics_are_those_of_the_schema(self):
        check = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname ~ 'statistic_check'"
        statistics = re.findall(r"'(\w+)'", select(self.url, check)[0][0])
        self.assertEqual(load("decisions")["templating"]["list"][-1]["query"].split(","), statistics)

    def test_effects_leave_out_rollbacks_as_the_view_does(self):
        view = "SELECT target, better, worse, inconclusive, open FROM policy_effects ORDER BY 1"
        self.assertEqual(self.rows("Plans by effect", 0, 24), [select(self.url, view)])
