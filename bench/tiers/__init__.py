"""The benchmark of tiered storage on SeaweedFS."""
