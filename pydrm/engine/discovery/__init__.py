"""
Clusters of identical replicas, which have random names and no volumes. Only used if `discover` is set.

    discovery       finds the cluster and joins it; responds to probes
    addresses       resolves `discover`, and determines the own address
    probe_results   the responses to one round of probes
    bootstrap       `pydrm init` and `pydrm recover`, the only ways to create a cluster
    auto_bootstrap  runs them without an operator, if `pod_selector` is set
    pods            the pure decision whether the Kubernetes pod list allows that
    votes           the pure decision which vote to move next
    vote_keeper     collects the input of that decision on the leader, and tells a stopping voter when it may exit
"""
