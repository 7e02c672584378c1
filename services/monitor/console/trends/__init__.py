"""The recent figures of the streams, consumers and sites whose pages somebody has opened."""
