"""Keeps the control plane's files in place and current while the node runs.

See `docs/design/storage.md#required-files`.
"""

from __future__ import annotations

import math
import os
from typing import Final

from natsfleet.jetstream_node.storage.key_files import KeyRotation
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.node_file import MANIFEST, NodeFile
from natsfleet.shared.telemetry.log import Logger

UPKEEP_INTERVAL_S: Final = 0.5
CHECKPOINT_S_PER_STREAM: Final = 0.02
"""Spaces the checkpoints of a meta state without peers, so that they take a small share of the time at any size."""


class FileUpkeep:
    """Restores deleted or changed files, and checkpoints a meta state that no other node holds."""

    def __init__(
        self, directory: str, node_file: NodeFile, meta: MetaStore, rotation: KeyRotation, log: Logger
    ) -> None:
        self._directory = directory
        self._node_file = node_file
        self._meta = meta
        self._rotation = rotation
        self._log = log
        self._checkpointed_at_s = -math.inf
        self._problem = ""

    def tick(self, now_s: float) -> None:
        """Check the files, and write a checkpoint if one is due. Call every `UPKEEP_INTERVAL_S`."""
        self.check()
        pause_s = len(self._meta.machine.by_group) * CHECKPOINT_S_PER_STREAM
        if (self._node_file.is_alone or self._meta.write_error) and now_s >= self._checkpointed_at_s + pause_s:
            self._checkpointed_at_s = now_s
            self._meta.start_checkpoint()

    def check(self) -> None:
        """Write the files that are missing or changed."""
        try:
            for owner in (self._rotation.files, self._node_file.files, self._meta):
                owner.restore(self._log.error)
            if not self._node_file.is_complete and self._has_required_files():
                self._node_file.complete()
        except OSError as error:
            problem = str(error)
        else:
            problem = self._meta.write_error
        if problem and problem != self._problem:
            self._log.error(f"JetStream cannot write a file that its store must have: {problem}")
        self._problem = problem

    def _has_required_files(self) -> bool:
        return self._meta.is_stored and os.path.exists(os.path.join(self._directory, MANIFEST))
