"""Servers, processes and credentials for the soak, the system tests, the benchmarks and the Kubernetes tests."""
