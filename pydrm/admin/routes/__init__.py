"""The routes of the admin API, in one module for each topic."""
