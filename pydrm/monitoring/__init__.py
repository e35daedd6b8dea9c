"""
Metrics of a node and its cluster, for Prometheus.

No metric has a label for each resource. One of the whole cluster begins with `pydrm_cluster_`, and every node reports
the same. All others are of one node, so that their sum over the nodes is right.
"""
