-- Stores $2 as the offset after lane $1's newest progress record whose rows are marked.
update outbox_lane set progress_offset = $2 where lane = $1
