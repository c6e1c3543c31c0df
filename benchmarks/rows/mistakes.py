"""How many seeds of a rehearsed deploy find the mistakes that `tests/planted/deploys` has planted."""

MISTAKES = {
    "new_argument": "an argument that is added and used in one release",
    "no_upgrade": "a changed state without `upgrade`",
    "no_way_back": "a state that the old code cannot read after a rollback",
    "renamed_class": "a renamed class",
}


def rehearse_mistakes(count: int) -> list[float]:
    """Returns how many of `count` seeds find each mistake, and then the false alarms of all corrected applications."""
    from tests.planted.deploys import is_found, try_deploy  # earlier releases lack it, and run other rows

    seeds = range(1, count + 1)
    found = [sum(is_found(name, try_deploy(name, seed)) for seed in seeds) for name in MISTAKES]
    mended = (try_deploy(name, seed, mended=True) for name in MISTAKES for seed in seeds)
    return [*found, sum(trial.record.outcome != "valid" for trial in mended)]
