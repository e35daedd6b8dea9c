"""The public methods of `ResourceManager`, by topic."""
