"""Reports the status of this node's handles to the cluster, retrying until it responds."""
