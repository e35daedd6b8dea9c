"""Enforces the budgets (rate limits and quotas) that all nodes share, on this node."""
