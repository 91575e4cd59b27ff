"""Causes each kind of finding, and follows the advice of `brewctl status` until it is clean."""
