"""
How far handlers have got, on its way into the log.
"""
