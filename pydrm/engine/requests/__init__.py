"""
Batching and retrying of this node's requests.
"""
