-- Stores $2 as the Kafka offset of the next progress record to read for lane $1. The rows of all earlier progress
-- records are marked.
update outbox_lane set progress_offset = $2 where lane = $1
