"""Has an attempt failed or worked, and what follows from that? This folder only decides."""
