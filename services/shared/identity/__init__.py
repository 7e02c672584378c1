"""Authentication primitives: nkeys, JWTs, passwords, certificates and permissions.

This package uses no files, clock or randomness. Crypto libraries are imported lazily because most nodes need few of
them.
"""
