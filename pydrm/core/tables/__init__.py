"""
Tables of up to a million records that can be shared cheaply with another thread.
"""
