"""The interface to the engine.

`native` is the extension module. `spec/generate.py` writes its type stubs and the modules with its types from the
engine's Rust source. Only `documents`, `layers`, `limits` and `rules` are written by hand.
"""
