"""
Tables for up to a million records, which can be shared with another thread at next to no cost.
"""
