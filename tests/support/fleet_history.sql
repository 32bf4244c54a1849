-- Fills an empty database with the rows that a replica writes for :targets pools in :windows windows of 10 s, which
-- start on 1 January 2026. Each pool has three gauges and one policy. It has a symptom for three minutes of each hour,
-- and gets one plan in that time. The first :unpacked windows have only two gauges for each pool, stored as rows.
SELECT setseed(0.5);
CREATE TEMPORARY TABLE windows AS
    SELECT n, timestamptz '2026-01-01Z' + n * interval '10 s' AS at FROM generate_series(0, :windows - 1) AS n;
CREATE TEMPORARY TABLE pools AS
    SELECT i, 'airflow/pool-' || i AS target, 'backlog@airflow/pool-' || i AS policy FROM generate_series(0, :targets - 1) AS i;
CREATE TEMPORARY TABLE arrays AS
    SELECT variant, array_agg((random() * 100)::bigint * 1000000000) AS billionths
    FROM generate_series(0, 15) AS variant, generate_series(1, 470) GROUP BY variant;
CREATE TEMPORARY TABLE changes AS
    SELECT n, at, i, target, policy, sha256(format('%s %s', n, i)::bytea) AS digest,
           format('{"kind":"slots","slots":%s}', 4 + n / 360 % 5) AS before,
           format('{"kind":"slots","slots":%s}', 4 + (n / 360 + 1) % 5) AS after
    FROM windows JOIN pools ON n % 360 = i % 360 ORDER BY n, i;
ANALYZE windows, pools, arrays, changes;

SELECT ensure_day_partitions(at), ensure_day_partition('packed_values', at), ensure_day_partition('packed_readings', at)
FROM windows WHERE n % 8640 = 0;
UPDATE applied_height SET (height, agreed_time) = (SELECT max(n), max(at) + interval '10 s' FROM windows);
INSERT INTO merged_windows SELECT at, to_unix_ms(at) / 10000, n, at + interval '12 s', 'confirmed', '{0,1,2,3}', '{}', n FROM windows;

INSERT INTO series (digest, key, source, name, attributes, resource)
SELECT sha256((name || i)::bytea), (name || i)::bytea, 'airflow', 'airflow.pool.' || name, jsonb_build_object('pool', 'pool-' || i), '{}'
FROM unnest('{queued_slots,running_slots,open_slots}'::text[]) WITH ORDINALITY AS gauge (name, place), pools ORDER BY place, i;
INSERT INTO window_values
SELECT at, id, 'last', n % 100, n % 100, n % 100
FROM windows, generate_series(1, CASE WHEN n < :unpacked THEN 2 * :targets ELSE 1 END) AS id;
-- Series 1 has a row of its own, as the first value of each statistic does.
INSERT INTO packed_values
SELECT at, first, 'last',
       CASE first WHEN 0 THEN '{NULL,NULL}' || billionths[3:3 * :targets + 1] ELSE billionths[:3 * :targets + 1 - first] END, '{}', '{}', '{}'
FROM windows JOIN arrays ON variant = n % 16, generate_series(0, 3 * :targets, 470) AS first WHERE n >= :unpacked ORDER BY n, first;
INSERT INTO packed_readings
SELECT at, first, array_fill('fresh'::text, ARRAY[least(470, :targets - first)]), billionths[:least(470, :targets - first)],
       '{}', '{}', '{}', '{}', '{}'
FROM windows JOIN arrays ON variant = n % 16, generate_series(0, :targets - 1, 470) AS first ORDER BY n, first;

-- A change of a pattern's members moves the readings of the other members. Here that happens every hour.
INSERT INTO policy_thresholds
SELECT policy, at, CASE WHEN n + 360 < :windows THEN at + interval '1 hour' END, (i + n / 360) % :targets, target,
       'airflow.pool.queued_slots', 'at least 20 for 60 s', 20, 5
FROM windows, pools WHERE n % 360 = 0 ORDER BY n, i;
INSERT INTO findings (height, ordinal, cycle, policy, symptom, window_index, window_start, since, observed_low, observed_median,
                      observed_high, against)
SELECT n + age, i, n + age, policy, 'threshold', to_unix_ms(at) / 10000 + age, at + age * interval '10 s', at, 80, 80, 80, 20
FROM changes, generate_series(0, least(17, :windows - 1 - n)) AS age ORDER BY 1, 2;

-- The padding gives a body the size of a real plan.
INSERT INTO plans (digest, target, seq, epoch, prev, policy, evidence, desired, rollback, issued_at, not_before, expires_at, body,
                   state, logged_at, height, effect, settled_at)
SELECT digest, target, n, 0, digest, sha256(policy::bytea), digest, after::jsonb, before::jsonb, at, at, at + interval '5 min',
       format('{"padding":"%s","reason":"%s"}', repeat(encode(digest, 'hex'), 14),
              CASE n / 360 % 5 WHEN 4 THEN 'rollback' ELSE 'threshold' END)::bytea,
       'applied', at, n, 'better', at
FROM changes;
INSERT INTO history
SELECT n, i * 5 + step - 1, at, kind, plan, ARRAY[target], ARRAY[policy, 'backlog'],
       json_strip_nulls(json_build_object(
           'height', n, 'ordinal', i * 5 + step - 1, 'time_ms', to_unix_ms(at), 'kind', kind, 'who', policy,
           'what', format('plan %s for %s: 4 -> 5 slots', n, target), 'why', 'airflow.pool.queued_slots: 80 >= 20 for 60 s',
           'targets', ARRAY[target], 'policies', ARRAY[policy], 'plan', plan, 'digest', encode(digest, 'hex'),
           'states', CASE kind WHEN 'receipt' THEN format('[%s,%s]', before, after)::json END))
FROM changes, unnest('{finding,plan,receipt,finding,effect}'::text[]) WITH ORDINALITY AS event (kind, step),
    LATERAL (SELECT CASE WHEN kind <> 'finding' THEN n END) AS about (plan);
INSERT INTO advice SELECT n, i, digest, policy || '-trial', target, n, before::jsonb, after::jsonb, 'needless', at FROM changes;
INSERT INTO refusals (height, ordinal, command, reason) SELECT n, 0, 'report', 'late' FROM windows;
VACUUM ANALYZE;
