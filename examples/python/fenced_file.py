"""A file that refuses late writers: each write has an epoch, and lower epochs than seen are
refused.
"""

import pathlib
import tempfile

import tenure


class FencedFile:
    """A file, and beside it a fence with the highest epoch that has written to it."""

    def __init__(self, path: pathlib.Path) -> None:
        self._path = path
        self._fence = tenure.EpochFence(path.with_suffix(".epochs"))

    @classmethod
    def create(cls, path: pathlib.Path) -> "FencedFile":
        """Creates the file and its fence together.

        A fence created later would not know earlier epochs.
        """
        path.touch()
        tenure.EpochFence.create(path.with_suffix(".epochs"))
        return cls(path)

    def append(self, line: str, epoch: int) -> str:
        """Checks the epoch and writes. No write under another epoch can come in between."""
        try:
            with self._fence.enter(epoch), self._path.open("a") as file:
                file.write(f"{epoch}: {line}\n")
        except tenure.FencedError as fenced:
            return f"refused, epoch {fenced.token} is in office"
        return "written"

    def close(self) -> None:
        """Closes the fence, so that another process can open it."""
        self._fence.close()


def main() -> None:
    """The first holder of a lock stops for too long, loses the lock, and comes back."""
    with tempfile.TemporaryDirectory() as folder, tenure.Node() as node:
        path = pathlib.Path(folder, "journal")
        file = FencedFile.create(path)

        first = node.acquire("journal", ttl=10)
        print("the first holder:", file.append("a", first.token))

        # The first holder is stopped. An operator takes its lock away; it could also have expired.
        node.force_release("journal")
        second = node.acquire("journal", ttl=10)
        print("the second holder:", file.append("b", second.token))

        # The first holder goes on and still believes that it holds the lock.
        print("the first one comes back:", file.append("c", first.token))

        file.close()
        file = FencedFile(path)
        print("after a restart:", file.append("d", first.token))
        file.close()
        print(path.read_text(), end="")
        path.with_suffix(".epochs").unlink()
        try:
            FencedFile(path)
        except tenure.errors.DataLostError:
            print("without its epochs the file is not opened")


if __name__ == "__main__":
    main()
