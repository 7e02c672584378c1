"""The parts of `test_damage_matrix.py`."""
