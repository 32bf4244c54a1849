"""Renders tables.md from a Postgres that has run the migrations.

The descriptions are in tables.toml, because a released migration cannot be edited.
"""

import json
import tomllib
from pathlib import Path
from typing import Any

import grafana
from layout import SourceError, code, code_list, link, prose, table

DESCRIPTIONS = Path(__file__).with_name("tables.toml")
CATALOG = """
SELECT json_agg(json_build_object(
    'name', relname,
    'is_view', relkind IN ('v', 'm'),
    'is_partitioned', relkind = 'p',
    'key', (
        SELECT json_agg(attname ORDER BY array_position(conkey, attnum))
        FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = c.oid AND contype = 'p'),
    'columns', (
        SELECT json_agg(json_build_array(attname, format_type(atttypid, atttypmod), attnotnull)
                        ORDER BY attnum)
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)
) ORDER BY relname)
FROM pg_class c
WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v', 'm') AND NOT relispartition
"""
SHORT_TYPES = {"timestamp with time zone": "timestamptz"}

Relation = dict[str, Any]


def render() -> list[str]:
    with grafana.fleet_database(targets=1, windows=1, unpacked=1) as url:
        relations: list[Relation] = json.loads(grafana.psql(url, "--command", CATALOG))
    described = tomllib.loads(DESCRIPTIONS.read_text(encoding="utf-8"))
    shared = described.pop("shared_columns")
    check_names("tables and views", {it["name"] for it in relations}, set(described))
    views = [relation for relation in relations if relation["is_view"]]
    tables = [relation for relation in relations if not relation["is_view"]]
    blocks = [
        "# Database tables",
        "Each replica writes these tables to its own Postgres database. Query the views where you can. "
        "Signed documents are stored as the exact bytes that were signed, values are exact, and times are "
        "exact to the millisecond. In text for people, U+0000 is replaced with U+FFFD.",
        "Windows are kept for `database_keep_days` of agreed time, or less to stay below `database_max_gb` "
        "([settings](settings.md)). A table that is partitioned by day loses whole UTC days, and a query "
        "that filters on its time reads only those days. The tables that are kept forever form the audit "
        "trail.",
    ]
    for title, group in [("Views", views), ("Tables", tables)]:
        rows = [overview_row(it, described[it["name"]]) for it in group]
        blocks += [f"## {title}", table(["name", "each row holds", "kept"], rows)]
    blocks.append("## Columns")
    for relation in views + tables:
        blocks += describe(relation, described[relation["name"]], shared)
    return blocks


def check_names(what: str, actual: set[str], described: set[str]) -> None:
    if missing := sorted(actual - described):
        raise SourceError(f"{DESCRIPTIONS} must describe these {what}: {code_list(missing)}")
    if unknown := sorted(described - actual):
        raise SourceError(f"{DESCRIPTIONS} describes {what} that do not exist: {code_list(unknown)}")


def overview_row(relation: Relation, described: dict[str, Any]) -> list[str]:
    name = relation["name"]
    kept = "with the windows, partitioned by day" if relation["is_partitioned"] else described.get("kept", "")
    if not described.get("row") or not (kept or relation["is_view"]):
        raise SourceError(
            f"{DESCRIPTIONS}: {name} needs `row`, and `kept` unless it is partitioned or a view"
        )
    return [link(code(name), name), described["row"], kept]


def describe(relation: Relation, described: dict[str, Any], shared: dict[str, str]) -> list[str]:
    names = {name for name, _, _ in relation["columns"]}
    meanings = {name: shared[name] for name in names & shared.keys()} | described.get("columns", {})
    check_names(f"columns of {relation['name']}", names, {name for name in meanings if meanings[name]})
    rows = []
    for name, column_type, is_not_null in relation["columns"]:
        nullable = "" if is_not_null or relation["is_view"] else " or null"
        rows.append([code(name), SHORT_TYPES.get(column_type, column_type) + nullable, meanings[name]])
    key = f" Primary key: {code_list(relation['key'])}." if relation["key"] else ""
    return [
        f"### {code(relation['name'])}",
        prose(described["row"] + key),
        table(["column", "type", "meaning"], rows),
    ]
