"""The namespaces of `ResourceManager`, such as `drm.budgets` and `drm.voters`."""
