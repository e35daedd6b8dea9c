"""Carries a live feed's waiting messages to its next holder; see `core.decide.message_handover`."""
