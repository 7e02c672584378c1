"""Frees the syntax trees when a worker leaves this folder."""

import gc

import pytest

from tests.tidy import repository


@pytest.fixture(scope="package", autouse=True)
def syntax_trees():
    """The trees are millions of objects, and each pass of the garbage collector over them takes a second."""
    gc.disable()
    yield
    repository.nodes.cache_clear()
    repository.tree.cache_clear()
    gc.enable()
