"""
Running a node inside a web server: lifespan, probes, and one node shared by several web workers.

This package only depends on the manager through protocols; `ResourceManager` wires the two together.
"""
