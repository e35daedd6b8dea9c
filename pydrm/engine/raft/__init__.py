"""
PySyncObj with guards against its defects. No other package imports PySyncObj.
"""
