"""
The requests of this node, from the call until they are answered.
"""
