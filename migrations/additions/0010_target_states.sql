-- The history has no entry for a state that is no change, such as the first one that an agent reports.
CREATE TABLE observed_states (
    target      text        NOT NULL,
    agreed_time timestamptz NOT NULL,
    height      bigint      NOT NULL,
    ordinal     integer     NOT NULL,
    state       json        NOT NULL,
    PRIMARY KEY (target, agreed_time, height, ordinal)
);

-- The states in which agents saw each target before and after a plan or a manual change, so that dashboards can draw
-- them beside the readings. A refusal has no states, because the agent need not have read the target.
CREATE VIEW target_states AS
    SELECT agreed_time AS time, height, ordinal, targets[1] AS target,
           entry -> 'states' -> 0 AS state_before, entry -> 'states' -> 1 AS state_after
    FROM history WHERE kind IN ('receipt', 'manual_change') AND entry -> 'states' IS NOT NULL
    UNION ALL
    SELECT agreed_time, height, ordinal, target, NULL, state FROM observed_states;

-- Without these, the dashboard reads the rows of a whole fleet to find those of one target, one kind or one hour.
CREATE INDEX history_states ON history ((targets[1]), agreed_time, height, ordinal) WHERE kind IN ('receipt', 'manual_change');
CREATE INDEX history_kind ON history (kind, agreed_time);
CREATE INDEX plans_logged_at ON plans (logged_at);
CREATE INDEX findings_policy ON findings (policy, window_start);
CREATE INDEX findings_window_start ON findings (window_start);
