"""Real nodes with a budget, behind the rate limit of a real nginx."""
