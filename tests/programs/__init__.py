"""Runs other programs as tests, so that they share the queue and the timings of the Python tests.

pytest collects these files only if they are named, as `.ci/stages` does.
"""
