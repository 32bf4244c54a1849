-- A series' names are deleted once no remaining window uses them. `last_used` is the start of the newest day (UTC) with a window
-- that has the series. Earlier programs do not maintain it, so `marks_series` identifies the windows that did.
ALTER TABLE series ADD COLUMN last_used timestamptz;

ALTER TABLE merged_windows ADD COLUMN marks_series boolean NOT NULL DEFAULT false;
