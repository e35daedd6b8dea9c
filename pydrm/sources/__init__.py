"""
Sources: lists of resources that are fetched from a web server, from a file, or by an app's plugin.

A source is itself a resource, of a kind that begins with "source.". Its holder fetches the list at an interval, and
adds, updates and removes resources so that the cluster has those of the list.
"""
