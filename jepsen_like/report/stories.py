"""The stories of the objects that a failure involves, as markup."""

from collections.abc import Sequence

from quorate.jepsen_like.record import StoryLine, StoryRecord
from quorate.operations.stories.story import MESSAGE, NOT_RUN, OF_LIFE

from .text import count, escape


def story_section(stories: Sequence[StoryRecord]) -> str:
    if not stories:
        return ""
    boxes = "".join(_story(one, unfolded=one.relevant or not number) for number, one in enumerate(stories))
    return f"""<section id="stories"><div class="bar"><h2>Stories of objects</h2>
<label class="find"><span>Find</span><input id="seek" type="search" autocomplete="off" spellcheck="false"
placeholder="text in any message"></label>
<label><input id="eventful" type="checkbox"> only failures, starts and stops</label></div>
<p class="sub">What each object has received, saved and sent. The lines of one message have the same number.</p>{boxes}</section>"""


def _story(story: StoryRecord, *, unfolded: bool) -> str:
    failures = sum(line.failed for line in story.lines)
    facts = [
        count(sum(line.kind == MESSAGE for line in story.lines), "message"),
        count(failures, "failure") * bool(failures),
        "on " + ", ".join(dict.fromkeys(line.node for line in story.lines)),
        f"{count(story.left_out, 'earlier line')} left out" * bool(story.left_out),
        story.reason,
    ]
    return (
        f'<details class="story"{" open" * unfolded}><summary><b>{escape(story.title)}</b> '
        f"<span>{escape(' · '.join(filter(None, facts)))}</span> <output></output></summary>"
        f'<div class="lines" tabindex="0"><table><tbody>{"".join(map(_line, story.lines))}</tbody></table></div></details>'
    )


def _line(line: StoryLine) -> str:
    marks = {
        "failed": line.failed,
        "inner": line.inner,
        "first": line.kind == MESSAGE,
        "unrun": line.kind in NOT_RUN,
        "life": line.kind in OF_LIFE,
    }
    return (
        f'<tr class="{" ".join(mark for mark, holds in marks.items() if holds)}"><td class="n">{line.time_ns / 1e9:,.3f} s</td>'
        f'<td>{escape(line.node)}</td><td class="n">{f"#{line.message}" * bool(line.message)}</td>'
        f'<td class="words">{escape(line.text)}</td><td class="n">{escape(line.timing)}</td></tr>'
    )
