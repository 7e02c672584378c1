"""Uploads and deletes the objects of an object store."""

from __future__ import annotations

from collections.abc import AsyncIterator

from natsfleet.monitor.console.login.requests import Change, Count, Impact, Outcome, check_name, user_of
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.operations.conditions import Condition, Revisions
from natsfleet.shared.operations.errors import ConditionError
from natsfleet.shared.operations.object_info import StoredObject
from natsfleet.shared.operations.objects import ObjectStore, Upload
from natsfleet.shared.problems.formatting import format_bytes


def _describe(found: StoredObject) -> str:
    if link := found.info.describe_link():
        return f"which is {link}"
    return f"which has {format_bytes(found.info.size or 0)}"


class _ObjectChange(Change, frozen=True):
    """Changes an object, unless it has changed since `revision`. With revision 0 it must not exist."""

    stream: str
    name: str
    revision: Count = 0

    def describe(self) -> str:
        verb = str(self.__struct_config__.tag).removesuffix("_object")
        return f"{verb} object {self.name!r} of {self.stream}"

    def _open(self, api: JetStream) -> ObjectStore:
        if not check_name(self.stream).startswith("OBJ_"):
            raise CommandError(f"{self.stream} is not an object store")
        return ObjectStore(user_of(api), self.stream.removeprefix("OBJ_"))

    @property
    def _condition(self) -> Condition:
        if not self.revision:
            return Condition(excluded=Revisions(is_any=True))
        return Condition(required=Revisions(frozenset([self.revision])))

    def _build_conflict(self, error: ConditionError) -> CommandError:
        return CommandError(f"{self.name} has changed since the preview: {error}")


class DeleteObject(_ObjectChange, frozen=True, tag="delete_object"):
    async def assess(self, api: JetStream) -> Impact:
        found = await self._open(api).find_entry(self.name)
        if found is None:
            raise CommandError(f"the object {self.name} has been deleted")
        return Impact(
            f"This removes {self.name}, {_describe(found)}, for good.", self.name, {"revision": found.message.seq}
        )

    async def run(self, api: JetStream) -> Outcome:
        try:
            await self._open(api).delete(self.name, self._condition)
        except ConditionError as error:
            raise self._build_conflict(error) from None
        return Outcome(f"{self.name} is deleted.")


class UploadObject(_ObjectChange, frozen=True, tag="upload_object"):
    """An upload without its content, which is enough for a preview."""

    async def assess(self, api: JetStream) -> Impact | None:
        found = await self._open(api).find_entry(self.name)
        if found is None:
            return None
        return Impact(
            f"This replaces {self.name}, {_describe(found)}, for good.", self.name, {"revision": found.message.seq}
        )

    async def run(self, api: JetStream) -> Outcome:
        raise CommandError("an upload must be sent to /ui/upload, with its content as the body")


class UploadWithContent(UploadObject, frozen=True, kw_only=True, tag="upload_object"):
    content: AsyncIterator[bytes]

    async def run(self, api: JetStream) -> Outcome:
        upload = Upload(name=self.name, content=self.content, condition=self._condition)
        try:
            uploaded = await self._open(api).upload(upload)
        except ConditionError as error:
            raise self._build_conflict(error) from None
        text = f"{self.name} is stored, with {format_bytes(uploaded.info.size or 0)}"
        if uploaded.warning:
            return Outcome(f"{text}, but {uploaded.warning}.", is_warning=True)
        return Outcome(f"{text}.")
