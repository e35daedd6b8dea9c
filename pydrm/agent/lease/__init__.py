"""This node's lease, and the force-closing of its connections when the lease ends."""
