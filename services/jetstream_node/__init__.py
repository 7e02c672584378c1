"""The JetStream role: streams and consumers, served by a process with its own engine and stream worker."""
