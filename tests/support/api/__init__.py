"""A fake API server, with the real agent and `kubectl ndp` as its clients."""
