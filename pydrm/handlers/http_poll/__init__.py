"""
The kind "http_poll": a url that is requested at an interval.
"""
