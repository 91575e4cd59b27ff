"""The Kafka half of the operations matrix."""
