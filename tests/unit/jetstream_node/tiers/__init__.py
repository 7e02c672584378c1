"""Tests of the parts of the tier service."""
