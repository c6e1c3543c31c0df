from dataclasses import dataclass

import quorate


@dataclass
class Count:
    n: int = 0


class Visits(quorate.Durable[Count]):
    def add(self) -> int:
        self.state.n += 1
        return self.state.n
