"""Probes for health checks and init steps: TCP, HTTP and commands. Each makes one attempt with a timeout."""

from zlayer.probes.probes import Connect, Exec, Outcome, probe_command, probe_http, probe_tcp, request_status

__all__ = ["Connect", "Exec", "Outcome", "probe_command", "probe_http", "probe_tcp", "request_status"]
