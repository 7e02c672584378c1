"""CPU, memory and stack profiles in the format read by `go tool pprof`."""
