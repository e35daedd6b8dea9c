"""What is running or waiting for a hold, and may more start? These are parts of a `HoldContext` too."""
