"""
PySyncObj behind guards against its defects. No other folder imports PySyncObj.
"""
