"""A fenced file: each write carries an epoch, and writes from stale epochs are rejected."""

import pathlib
import tempfile

import tenure


class FencedFile:
    """A file and its fence, which persists the highest epoch that has written to it."""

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
        """Checks the epoch and writes. A higher epoch waits until this write has finished."""
        try:
            with self._fence.enter(epoch), self._path.open("a") as file:
                file.write(f"{epoch}: {line}\n")
        except tenure.FencedError as fenced:
            return f"rejected, the current epoch is {fenced.token}"
        return "written"

    def close(self) -> None:
        """Closes the fence, so that another process can open it."""
        self._fence.close()


def main() -> None:
    """The first holder pauses, loses its lock, and then tries to write."""
    with tempfile.TemporaryDirectory() as folder, tenure.Node() as node:
        path = pathlib.Path(folder, "journal")
        file = FencedFile.create(path)

        first = node.acquire("journal", ttl=10)
        print("the first holder:", file.append("a", first.token))

        # While the first holder is paused, its lock is force-released. Expiry has the same effect.
        node.force_release("journal")
        second = node.acquire("journal", ttl=10)
        print("the second holder:", file.append("b", second.token))

        # The first holder resumes, and still believes that it holds the lock.
        print("the first holder resumes:", file.append("c", first.token))

        file.close()
        file = FencedFile(path)
        print("after a restart:", file.append("d", first.token))
        file.close()
        print(path.read_text(), end="")
        path.with_suffix(".epochs").unlink()
        try:
            FencedFile(path)
        except tenure.errors.DataLostError:
            print("the file cannot be opened without its fence")


if __name__ == "__main__":
    main()
