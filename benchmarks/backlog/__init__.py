"""A long outage of one receiver, with `BacklogTable`; see `__main__`."""
