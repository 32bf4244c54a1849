-- A PBFT view lasts for many heights, so `signed_view` alone cannot show that a journal is an older copy. `signed_height` is the newest
-- height that the replica signed for in that view. Earlier programs do not maintain it, so it counts only while `signed_height_at`
-- equals `height`.
ALTER TABLE applied_height ADD COLUMN signed_height bigint CHECK (signed_height >= 0);
ALTER TABLE applied_height ADD COLUMN signed_height_at bigint;
