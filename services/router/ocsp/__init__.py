"""OCSP: staples for the certificates of this server, and revocation checks of its peers."""
