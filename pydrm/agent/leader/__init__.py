"""
The duties of the leader for all nodes. They run on the engine's thread.
"""
