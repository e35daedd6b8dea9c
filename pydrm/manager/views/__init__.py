"""Turns the replicated state into results for people and programs."""
