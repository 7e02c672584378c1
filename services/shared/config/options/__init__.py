"""Frozen option records, one module per config block. `node.Options` is the root.

Field names carry their unit (`_ns`, `_bytes`). A port of -1 selects a random port. Defaults match nats-server.
Unsupported options have no field; the schema rejects them. `node` imports optional blocks only for type checking, to
keep startup fast.

Each field of a block declares its names, its parser and what a reload does (see `fields`). These modules therefore do not
postpone their annotations, and quote a type that they import only for type checking.
"""
