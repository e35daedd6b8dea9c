"""
A node in a web server: its life beside the server's, its probes, and one node for several workers.

This room knows a manager by the methods it calls. `ResourceManager` connects the two.
"""
