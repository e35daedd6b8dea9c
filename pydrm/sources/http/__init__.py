"""The source that fetches its list over HTTP."""
