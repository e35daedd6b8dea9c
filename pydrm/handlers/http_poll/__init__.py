"""
The "http_poll" kind: a URL that is requested at an interval.
"""
