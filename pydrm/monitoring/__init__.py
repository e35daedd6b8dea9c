"""
Metrics of a node and its cluster, for Prometheus.

No metric has per-resource labels. Cluster-wide metrics start with `pydrm_cluster_`, and every node reports the same
values. All other metrics are per node and can be summed across nodes.
"""
