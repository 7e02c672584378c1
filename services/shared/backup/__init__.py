"""The formats and requests through which the tools back up, restore and migrate the streams of a JetStream role."""
