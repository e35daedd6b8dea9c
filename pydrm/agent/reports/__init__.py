"""
Reports on the handles of this node, repeated until the cluster has answered.
"""
