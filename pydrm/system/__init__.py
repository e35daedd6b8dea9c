"""Operating system and interpreter facilities: clocks, DNS, forks, logging and TLS."""
