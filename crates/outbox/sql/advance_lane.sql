-- Stores $2 as the Kafka offset of the next progress record to read for lane $1. A lane is a group of shards, and a
-- progress record lists the rows sent in one Kafka transaction. The rows of all earlier progress records are already
-- marked as published.
update outbox_lane set progress_offset = $2 where lane = $1
