"""Building blocks of J1 to J6: inject faults under load, then verify the data on every node."""
