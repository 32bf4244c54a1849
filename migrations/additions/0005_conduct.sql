-- Each change in what the committee holds of its members. `replica` is a place in the committee of that time; it is null where
-- the fact is about all of them. `detail` is the fact as `-o jsonl` writes it, and `account` says it in words.
CREATE TABLE conduct_facts (
    height      bigint      NOT NULL,
    ordinal     integer     NOT NULL CHECK (ordinal >= 0),
    agreed_time timestamptz NOT NULL,
    kind        text        NOT NULL CHECK (kind ~ '^[a-z_]+$'),
    replica     integer     CHECK (replica >= 0),
    account     text        NOT NULL,
    detail      jsonb       NOT NULL,
    PRIMARY KEY (height, ordinal)
);

CREATE INDEX conduct_facts_replica ON conduct_facts (replica, height);

-- The case of each replica in the order of the log: what was proven, what was observed, and what followed.
CREATE VIEW replica_cases AS
SELECT replica, height, ordinal, agreed_time, kind, account FROM conduct_facts WHERE replica IS NOT NULL
UNION ALL
SELECT offender, height, ordinal, agreed_time, 'evidence', kind || ', ' || about || ': ' || encode(digest, 'hex') FROM evidence;
