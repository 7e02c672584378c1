"""Runs ordinary clients through step-downs, moves, scalings and rolling restarts, and counts what they notice."""
