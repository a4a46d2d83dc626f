"""A lock with a fencing token: the store rejects late writes of a former holder."""

import tenure


class Store:
    """The resource that the lock protects. It remembers the highest token it has seen."""

    def __init__(self) -> None:
        self.seen = 0
        self.value = ""

    def put(self, value: str, token: int) -> bool:
        """Stores the value, unless a later holder has already written."""
        if token < self.seen:
            return False
        self.seen, self.value = token, value
        return True


def main() -> None:
    """Two workers share a lock. The first one loses it while it works."""
    store = Store()
    with tenure.Node(node_id="n1") as node:
        slow, quick = node.session("slow"), node.session("quick")
        grant = slow.acquire("report", ttl=10)
        print("slow holds it:", node.holder("report") is not None)
        print("quick tries:", quick.try_acquire("report"))

        node.force_release("report")
        with quick.lock("report", timeout=10) as later:
            print("quick has a higher token:", later.token > grant.token)
            print("quick writes:", store.put("quick's", later.token))
        print("slow lost the lock:", grant.lost.wait(10), grant.lost.reason)
        print("slow writes:", store.put("slow's", grant.token))
        print("the store holds:", store.value)


if __name__ == "__main__":
    main()
