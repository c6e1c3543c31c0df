"""The limits and the words for questions that one node asks many others, as in a listing of entities."""

from quorate.core import CallTimeout, NoProcess, RemoteError

CONCURRENCY = 32  # of the calls of `Entities.each`
PATIENCE_S = 10.0  # for each partition: longer than a failover
ATTEMPT_S = 5.0  # after which a question goes to the present owner again; also longer, with more patience


def why_no_answer(node: str, error: Exception) -> str:
    text = str(error)
    if isinstance(error, TimeoutError | CallTimeout):
        text = "no reply in time"
    elif isinstance(error, RemoteError):
        text = error.text or error.type_name
    elif isinstance(error, NoProcess):
        text = "it is stopping"
    return f"{node} has not answered: {text or type(error).__name__}"
