"""
Cluster membership, the voter list, and checks that the replicas agree.
"""
