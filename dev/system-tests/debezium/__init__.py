"""Compares the behaviour of connector mode with that of Debezium."""
