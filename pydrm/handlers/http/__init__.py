"""The HTTP client that polls, webhooks and sources share."""
