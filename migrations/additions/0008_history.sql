-- The timeline that `quorate history` shows. `entry` is the entry as `-o jsonl` writes it, and the other
-- columns repeat the parts that select it. `policies` also has the template of each per-target policy.
CREATE TABLE history (
    height      bigint      NOT NULL,
    ordinal     integer     NOT NULL CHECK (ordinal >= 0),
    agreed_time timestamptz NOT NULL,
    kind        text        NOT NULL,
    plan        bigint,
    targets     text[]      NOT NULL,
    policies    text[]      NOT NULL,
    entry       json        NOT NULL,
    PRIMARY KEY (height, ordinal)
);
CREATE INDEX history_agreed_time ON history (agreed_time);
CREATE INDEX history_targets ON history USING gin (targets);
CREATE INDEX history_policies ON history USING gin (policies);
CREATE INDEX history_expiring ON history (height) WHERE kind IN ('finding', 'shadow_plan', 'target');

-- The reasons that `quorate why --at` shows. A row lasts for as long as the policy's reason stays the same.
CREATE TABLE policy_reasons (
    policy      text        NOT NULL,
    target      text,
    since       timestamptz NOT NULL,
    until       timestamptz,
    key         text        NOT NULL,
    explanation json        NOT NULL
);
CREATE UNIQUE INDEX policy_reasons_current ON policy_reasons (policy) WHERE until IS NULL;
CREATE INDEX policy_reasons_policy ON policy_reasons (policy text_pattern_ops, since);
CREATE INDEX policy_reasons_target ON policy_reasons (target, since);
CREATE INDEX policy_reasons_until ON policy_reasons (until);

-- The runs of consecutive blocks for which both tables were written. Blocks in `log_gaps`, and blocks that an
-- earlier release stored, belong to no run.
CREATE TABLE recorded_periods (
    first_height bigint      PRIMARY KEY,
    last_height  bigint      NOT NULL,
    since        timestamptz NOT NULL,
    until        timestamptz NOT NULL
);

-- The position of a plan in its block, which `quorate audit` needs to rebuild the plan log.
ALTER TABLE plans ADD COLUMN ordinal integer;
CREATE INDEX plans_height ON plans (height);
CREATE INDEX operator_requests_digest ON operator_requests (digest);

-- Earlier releases kept no timeline, so their audit trail provides the entries up to now.
INSERT INTO history
SELECT height, ordinal, agreed_time, kind, plan, targets, policies,
       json_strip_nulls(json_build_object(
           'height', height, 'ordinal', ordinal, 'time_ms', to_unix_ms(agreed_time), 'kind', kind, 'who', who,
           'what', what, 'targets', targets, 'policies', policies, 'plan', plan, 'digest', encode(digest, 'hex')))
FROM (
    SELECT *, row_number() OVER (PARTITION BY height ORDER BY kind DESC, what COLLATE "C") - 1 AS ordinal
    FROM (
        SELECT height, logged_at AS agreed_time, 'plan' AS kind, seq AS plan, digest, ARRAY[target] AS targets,
               '{}'::text[] AS policies, 'a policy' AS who,
               format('plan %s for %s: %s -> %s (%s)', seq, target,
                      coalesce(rollback ->> 'slots', rollback ->> 'value', rollback ->> 'choice', rollback ->> 'kind'),
                      coalesce(desired ->> 'slots', desired ->> 'value', desired ->> 'choice', desired ->> 'kind'),
                      concat_ws(', ', state, effect)) AS what
        FROM plans
        UNION ALL
        SELECT height, agreed_time, CASE WHEN kind IN ('stop', 'resume') THEN kind ELSE 'request' END, NULL, NULL,
               names, '{}', operator, concat_ws(' ', replace(kind, '_', ' '), left(nullif(array_to_string(names, ', '), ''), 200))
        FROM operator_requests,
            LATERAL (SELECT CASE WHEN kind IN ('stop', 'resume', 'approve', 'reject')
                                 THEN convert_from(body, 'UTF8')::jsonb -> 'request' END) AS parsed (request),
            LATERAL (SELECT CASE jsonb_typeof(request -> 'targets')
                                WHEN 'array' THEN ARRAY(SELECT jsonb_array_elements_text(request -> 'targets'))
                                WHEN 'string' THEN '{*}'
                                ELSE array_remove(ARRAY[request ->> 'target'], NULL) END) AS named (names)
        UNION ALL
        SELECT height, agreed_time, 'policy_change', NULL, NULL, '{}', '{}', array_to_string(operators, ', '),
               format('changed the policies (in force as %s)', left(encode(in_force, 'hex'), 12))
        FROM policy_changes
        UNION ALL
        SELECT last_height, agreed_time, 'epoch', NULL, NULL, '{}', '{}', 'the owners', format('started epoch %s', epoch)
        FROM epochs
    ) AS earlier
) AS numbered;
