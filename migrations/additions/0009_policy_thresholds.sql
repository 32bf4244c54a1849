-- What each policy read and compared with over time, so that readings can be drawn against their thresholds. A row
-- applies to the windows that start from `since` and before `until`. `position` is the value of `readings.policy`.
CREATE TABLE policy_thresholds (
    policy    text        NOT NULL,
    since     timestamptz NOT NULL,
    until     timestamptz,
    position  integer     NOT NULL,
    target    text,
    indicator text        NOT NULL,
    condition text        NOT NULL,
    starts_at double precision,
    ends_at   double precision
);
CREATE UNIQUE INDEX policy_thresholds_current ON policy_thresholds (policy) WHERE until IS NULL;
CREATE INDEX policy_thresholds_policy ON policy_thresholds (policy, since);
COMMENT ON COLUMN policy_thresholds.starts_at IS 'the value at which the symptom starts, or null if the condition is not a threshold';
COMMENT ON COLUMN policy_thresholds.ends_at IS 'the value at which the symptom ends';

-- Each policy's main reading by name. It picks one element of a packed row, where `all_readings` unpacks them all.
-- A bound is null if the reading has none on that side, and all three values are null if the reading has no value.
CREATE VIEW policy_readings AS
    SELECT r.start_at AS time, t.policy, t.target, r.kind,
           CASE WHEN r.low >= 1 - 1e20 OR r.low = r.high THEN r.low::double precision END AS low,
           r.median::double precision AS median,
           CASE WHEN r.high < 1e20 OR r.low = r.high THEN r.high::double precision END AS high,
           t.starts_at, t.ends_at
    FROM policy_thresholds t, LATERAL (
        SELECT start_at, kind, low, median, high FROM readings
        WHERE policy = t.position AND start_at >= t.since AND start_at < coalesce(t.until, 'infinity')
        UNION ALL
        SELECT start_at, p.kind[i], coalesce(p.low[i], m), m, coalesce(p.high[i], m)
        FROM packed_readings p,
            LATERAL (SELECT t.position % 470 + 1) AS element (i),
            LATERAL (SELECT coalesce(p.billionths[i] * 1e-9, p.median[i])) AS value (m)
        WHERE p.first = t.position / 470 * 470 AND start_at >= t.since AND start_at < coalesce(t.until, 'infinity')
    ) AS r;

COMMENT ON COLUMN policy_changes.in_force IS
    'the digest of the configuration in force from here on, which is SHA-256 of the column policies unless there are calendars or proposers';
