"""Checks the dashboards against Grafana's foundation SDK, which is generated from its schemas."""

import enum
import json
import sys
import typing
import unittest
from pathlib import Path

from grafana_foundation_sdk.models import common, dashboard, prometheus, stat, table, timeseries

DASHBOARDS = Path(__file__).resolve().parents[2] / "dashboards"
PANELS = {
    "stat": (stat.Options, None),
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
        for name in ("cluster", "decisions"):
            board = json.loads((DASHBOARDS / f"{name}.json").read_text())
            self.assertEqual((board["uid"], list(dashboard_violations(board))), (f"quorate-{name}", []))

    def test_a_wrong_key_type_or_choice_is_found(self):
        board = json.loads((DASHBOARDS / "decisions.json").read_text())
        board["panels"][1]["options"]["legend"] = {"placement": "top", "showLegend": 1, "visible": True}
        self.assertEqual(len(list(dashboard_violations(board))), 3)
