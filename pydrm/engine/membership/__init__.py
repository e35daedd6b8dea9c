"""
Whether this node belongs to the cluster, votes and leads, and whether it agrees with the other replicas.
"""
