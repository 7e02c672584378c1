"""The calls that only Linux has. A port to another system replaces this package, which imports no other."""
