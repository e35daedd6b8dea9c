"""What all routes share: who may call them, how a request is read, and how it is answered."""
