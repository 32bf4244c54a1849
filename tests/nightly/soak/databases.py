"""Reads what the replicas have stored, and estimates how fast a database grows."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from cluster import SoakCluster
from record import SPEED, STEADY_REPLICA, Checkpoint, Database, Stored, TableSizes
from rig import REPLICAS

# The columns that the log determines. Certificates, for example, can have different signers on each replica.
COMPARED_COLUMNS = {
    "block_headers": "view, digest, parent, proposer, commands",
    "merged_windows": "window_index, cycle, closed_at, finality, reporters, partial_reporters",
    "findings": "ordinal, cycle, policy, symptom, window_index, since, observed_median",
    "plans": "digest, target, seq, body",
    "receipts": "ordinal, plan, outcome, state_after, envelope",
    "evidence_bundles": "digest",
    "heads": "shard, number, digest",
    "operator_requests": "ordinal, digest, operator, kind, counter, body",
    "policy_changes": "ordinal, replaced, in_force, operators",
    "refusals": "ordinal, command, reason, plan, target, replica",
}
# A point counts only if the replicas' reports agreed on its value.
WINDOWS = """
SELECT window_index AS window, height, finality = 'confirmed' AS confirmed,
       coalesce(points, 0) AS points, coalesce(checksum, 0) AS checksum
FROM merged_windows LEFT JOIN (
    SELECT start_at, count(*) AS points, sum(median * ((attributes ->> 'pool')::int + 1))::bigint AS checksum
    FROM all_values WHERE name = 'pool.queued' AND statistic = 'last' AND low = high GROUP BY start_at
) AS stored USING (start_at) ORDER BY start_at
"""
PLANS = """
SELECT encode(digest, 'hex') AS digest, target, state,
       EXISTS (SELECT FROM evidence_bundles b WHERE b.digest = p.evidence) AS has_bundle,
       (SELECT max((state_after ->> 'slots')::int) FROM receipts r
        WHERE r.plan = p.digest AND outcome = 'applied') AS receipt_slots
FROM plans p
"""
REQUESTS = """
SELECT encode(digest, 'hex') AS digest FROM operator_requests
UNION ALL SELECT encode(in_force, 'hex') FROM policy_changes
"""
# Partitions count towards their table. Sizes include indexes and TOAST data.
SIZES = """
SELECT coalesce(pg_partition_root(oid), oid)::regclass AS name, sum(pg_total_relation_size(oid)) AS bytes
FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace GROUP BY 1
"""
# The tables that expire after `database_keep_days` (docs/reference/tables.md).
EXPIRING_TABLES = {
    *("merged_windows", "window_values", "readings", "packed_values", "packed_readings", "findings"),
    *("refusals", "conduct_facts", "advice", "window_gaps", "block_headers", "series"),
    *("policy_reasons", "policy_thresholds"),
}


def read_number(cluster: SoakCluster, replica: str, expression: str, table: str) -> int:
    return int(cluster.query(replica, f"SELECT {expression} AS n FROM {table}")[0]["n"] or 0)


def read_stored(cluster: SoakCluster) -> Stored:
    """Reads the databases and event logs. The replicas must have exited, so that nothing changes."""
    # After a full run, each database takes minutes of one core.
    with ThreadPoolExecutor() as threads:
        databases = threads.map(partial(read_database, cluster), REPLICAS)
    return Stored(
        databases=dict(zip(REPLICAS, databases, strict=True)),
        plans=cluster.query(STEADY_REPLICA, PLANS),
        requests=[row["digest"] for row in cluster.query(STEADY_REPLICA, REQUESTS)],
        checkpoints=[
            Checkpoint(replica=replica, height=event["height"], state=event["state"])
            for replica in REPLICAS
            for event in cluster.events(replica, "checkpoint")
        ],
        epoch_start_height=read_number(cluster, STEADY_REPLICA, "max(last_height)", "epochs"),
    )


def read_database(cluster: SoakCluster, replica: str) -> Database:
    rows = cluster.query(replica, "SELECT first_height, last_height FROM log_gaps")
    gaps = [[row["first_height"], row["last_height"]] for row in rows]
    return Database(
        gaps=gaps,
        windows=cluster.query(replica, WINDOWS),
        differing=[] if replica == STEADY_REPLICA else find_differing_tables(cluster, replica, gaps),
        epoch=read_number(cluster, replica, "max(epoch)", "epochs"),
        offences=read_number(cluster, replica, "count(*)", "evidence"),
    )


def find_differing_tables(cluster: SoakCluster, replica: str, gaps: list[list[int]]) -> list[str]:
    """Compares a database with the steady replica's, at the heights that both should hold."""
    pair = (STEADY_REPLICA, replica)
    newest = min(read_number(cluster, name, "height", "applied_height") for name in pair)
    # Each replica deletes its oldest heads on its own schedule.
    oldest_head = max(read_number(cluster, name, "min(height)", "heads") for name in pair)
    outside_gaps = "".join(f" AND height NOT BETWEEN {first} AND {last}" for first, last in gaps)
    differing = []
    for table, columns in COMPARED_COLUMNS.items():
        select = (
            f"SELECT count(*), sum(hashtextextended(ROW(height, {columns})::text, 0)) FROM {table} "
            f"WHERE height > {oldest_head if table == 'heads' else 0} AND height <= {newest}{outside_gaps}"
        )
        if cluster.query(STEADY_REPLICA, select) != cluster.query(replica, select):
            differing.append(table)
    return differing


def read_sizes(cluster: SoakCluster, at: float) -> TableSizes:
    sizes = {row["name"]: row["bytes"] for row in cluster.query(STEADY_REPLICA, SIZES)}
    return TableSizes(at=at, plans=read_number(cluster, STEADY_REPLICA, "count(*)", "plans"), bytes=sizes)


def describe_growth(first: TableSizes, last: TableSizes) -> list[str]:
    """Extrapolates the growth between two measurements to one day at normal speed."""
    days = (last["at"] - first["at"]) * SPEED / 86400
    growth = {table: (size - first["bytes"].get(table, 0)) / days for table, size in last["bytes"].items()}
    heads = growth.pop("heads")
    plans = (last["plans"] - first["plans"]) / days
    lines = [
        f"One database grows by {sum(growth.values()) / 1e6:,.0f} MB a day at normal speed, "
        f"with {plans:,.0f} plans a day (extrapolated from {24 * days:.1f} h):"
    ]
    for title, expires in (("kept for database_keep_days", True), ("audit trail", False)):
        tables = {table: size for table, size in growth.items() if (table in EXPIRING_TABLES) == expires}
        largest = sorted(tables, key=tables.__getitem__, reverse=True)[:4]
        listed = ", ".join(f"{table} {tables[table] / 1e6:,.0f}" for table in largest)
        lines.append(f"  {title}: {sum(tables.values()) / 1e6:,.0f} MB ({listed})")
    return [*lines, f"  not included: heads, which have their own size limit ({heads / 1e6:,.0f} MB a day)"]
