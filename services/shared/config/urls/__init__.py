"""Parsing of listen addresses and of route and leafnode URLs."""
