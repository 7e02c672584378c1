"""How much there is for streams, and whether another one fits (reference: jetstream 8.4). Pure."""

from __future__ import annotations

from collections.abc import Collection

from services.jetstream_node.accounts import Account, Stream
from services.jetstream_node.configs import Config
from services.jetstream_node.refusals import Refusal
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.jetstream import JetStreamLimits
from services.shared.wire.jetstream_errors import ErrorCode


class Capacity:
    """What this node has for all accounts together. Unless it is `alone` placement finds nodes with enough room."""

    __slots__ = ("_accounts", "_alone", "file_bytes", "limits", "memory_bytes")

    def __init__(
        self, accounts: Collection[Account], *, memory_bytes: int, file_bytes: int, limits: JetStreamLimits,
        alone: bool = True,
    ) -> None:  # fmt: skip
        self._accounts = accounts
        self._alone = alone
        self.memory_bytes = memory_bytes
        self.file_bytes = file_bytes
        self.limits = limits

    def check_stream(self, account: Account, config: Config, *, instead_of: Stream | None = None) -> None:
        """Refuses a stream that is one too many, or that wants more than there is. Raises Refusal."""
        limits = account.limits or AccountJetStream()
        storage, wanted = config["storage"], config["max_bytes"]
        if instead_of is None and 0 <= limits.max_streams <= len(account.streams):
            raise Refusal(ErrorCode.MAX_STREAMS_REACHED)
        if limits.max_bytes_required and wanted <= 0:
            raise Refusal(ErrorCode.MAX_BYTES_REQUIRED)
        in_memory = storage == "memory"
        largest = limits.memory_max_stream_bytes if in_memory else limits.file_max_stream_bytes
        if largest > 0 and not 0 < wanted <= largest:
            raise Refusal(ErrorCode.MAX_BYTES_OVER_LIMIT)
        more = _reserved(config) - (_reserved(instead_of.config) if instead_of is not None else 0)
        if more <= 0:
            return
        own = limits.max_memory_bytes if in_memory else limits.max_file_bytes
        all_bytes = self.memory_bytes if in_memory else self.file_bytes
        taken = sum(other.reserved(storage) for other in self._accounts)
        too_much_here = self._alone and all_bytes < taken + more
        if 0 <= own < account.reserved(storage) + more or too_much_here:
            raise Refusal(ErrorCode.INSUFFICIENT_MEMORY if in_memory else ErrorCode.INSUFFICIENT_STORAGE)

    def check_consumer(self, account: Account, stream: Stream, name: str) -> None:
        """Refuses a consumer that is one too many for its stream. Raises Refusal."""
        own = stream.config["max_consumers"]
        of_account = account.limits.max_consumers if account.limits is not None else -1
        most = next((limit for limit in (own, of_account, self.limits.default_max_consumers) if limit > 0), 0)
        if not most or len(stream.consumers) + len(stream.coming) < most:
            return
        # Those by which other streams copy this one do not count. There may be thousands to look at.
        if sum(not config["direct"] for config in stream.consumers_but(name)) >= most:
            raise Refusal(ErrorCode.MAX_CONSUMERS_REACHED)


def _reserved(config: Config) -> int:
    """What a stream may take on all nodes together, where it says so."""
    bytes_max: int = max(config["max_bytes"], 0) * config["num_replicas"]
    return bytes_max
